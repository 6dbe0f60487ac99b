"""The PROXY header of a load balancer before a gateway: version 1 or 2 (haproxy's doc/proxy-protocol.txt). Pure."""

from __future__ import annotations

from typing import NamedTuple

from appswitch.header import proxy2
from appswitch.header.refused import Malformed, Missing, Truncated
from appswitch.model.address import pack
from appswitch.text.number import whole

_TEXT, _TEXT_MOST = b"PROXY ", 107
_LOCAL, _PROXY = 0x20, 0x21
#: Each valid family (UNSPEC, IPv4, IPv6, Unix) with each valid protocol (UNSPEC, stream, datagram), except TCP.
_NOT_TCP = {family << 4 | protocol for family in range(4) for protocol in range(3)} - {0x11, 0x21}


class Said(NamedTuple):
    """`size`: the header's bytes. `client` is None when it names no TCP client, as in a balancer's health check."""

    size: int
    client: tuple[bytes, int] | None


def read(data: bytes) -> Said:
    """What the header at the start of `data` says. Truncated, Missing or Malformed."""
    return _text(data) if data[:1] == _TEXT[:1] else _binary(data)


def _text(data: bytes) -> Said:
    if not _TEXT.startswith(data[: len(_TEXT)]):
        raise Missing("the stream does not begin with a PROXY header")
    line, end, _ = data[:_TEXT_MOST].partition(b"\r\n")
    if not end and len(data) < _TEXT_MOST:
        raise Truncated(len(data) + 1)
    match line.decode("latin-1").split(" ")[1:] if end else []:
        case ["UNKNOWN", *_]:
            return Said(len(line + end), None)
        case ["TCP4" | "TCP6" as family, client, _, port, _] if (":" in client) == (family == "TCP6"):
            try:
                if (number := whole(port, 0, 65535)) is not None:
                    return Said(len(line + end), (pack(client), number))
            except ValueError:
                pass
    raise Malformed("a PROXY line that names no client")


def _binary(data: bytes) -> Said:
    if len(data) >= proxy2.FIXED.size:
        signature, command, family, length = proxy2.FIXED.unpack_from(data)
        size = proxy2.FIXED.size + length
        nobody = command == _LOCAL or (command == _PROXY and family in _NOT_TCP)
        if signature == proxy2.SIGNATURE and nobody and size <= proxy2.LARGEST:
            if len(data) < size:
                raise Truncated(size)
            return Said(size, None)
    found = proxy2.decode(data)
    return Said(proxy2.size(data), (found.client, found.client_port))
