"""Parses the PROXY header (v1 or v2) of a load balancer in front of a gateway (haproxy's doc/proxy-protocol.txt)."""

from typing import NamedTuple

from appswitch.model.address import pack
from appswitch.peer.header import proxy2
from appswitch.peer.header.refused import MalformedHeader, Missing, Truncated
from appswitch.util.text.number import whole

_V1_PREFIX, _V1_MAX_SIZE = b"PROXY ", 107
_LOCAL, _PROXY = 0x20, 0x21  # version 2 with each command; LOCAL is a connection of the balancer itself
#: Each valid family (UNSPEC, IPv4, IPv6, Unix) with each valid protocol (UNSPEC, stream, datagram), except TCP.
_NOT_TCP = {family << 4 | protocol for family in range(4) for protocol in range(3)} - {0x11, 0x21}


class BalancerHeader(NamedTuple):
    """A parsed header of `size` bytes. `client` is None if it names no TCP client, as in a balancer's health check."""

    size: int
    client: tuple[bytes, int] | None


def read(data: bytes) -> BalancerHeader:
    """Parse the header at the start of `data`. Raises Truncated, Missing or MalformedHeader."""
    return _read_v1(data) if data[:1] == _V1_PREFIX[:1] else _read_v2(data)


def _read_v1(data: bytes) -> BalancerHeader:
    if not _V1_PREFIX.startswith(data[: len(_V1_PREFIX)]):
        raise Missing("the stream does not begin with a PROXY header")
    line, end, _ = data[:_V1_MAX_SIZE].partition(b"\r\n")
    if not end and len(data) < _V1_MAX_SIZE:
        raise Truncated(len(data) + 1)
    match line.decode("latin-1").split(" ")[1:] if end else []:
        case ["UNKNOWN", *_]:
            return BalancerHeader(len(line + end), None)
        case ["TCP4" | "TCP6" as family, client, _, port, _] if (":" in client) == (family == "TCP6"):
            try:
                if (number := whole(port, 0, 65535)) is not None:
                    return BalancerHeader(len(line + end), (pack(client), number))
            except ValueError:
                pass
    raise MalformedHeader("a PROXY line that names no client")


def _read_v2(data: bytes) -> BalancerHeader:
    if len(data) >= proxy2.FIXED.size:
        signature, command, family, length = proxy2.FIXED.unpack_from(data)
        size = proxy2.FIXED.size + length
        has_no_client = command == _LOCAL or (command == _PROXY and family in _NOT_TCP)
        if signature == proxy2.SIGNATURE and has_no_client and size <= proxy2.MAX_SIZE:
            if len(data) < size:
                raise Truncated(size)
            return BalancerHeader(size, None)
    header = proxy2.decode(data)
    return BalancerHeader(proxy2.size(data), (header.client, header.client_port))
