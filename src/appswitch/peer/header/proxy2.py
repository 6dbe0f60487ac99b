"""Encodes and decodes the PROXY protocol, version 2, for TCP (haproxy's doc/proxy-protocol.txt, 2.2).

Addresses have 16 bytes, as in the service table. IPv4 addresses are IPv4-mapped.
"""

import struct
from typing import NamedTuple

from appswitch.model.address import MAPPED, is_v4
from appswitch.peer.header.refused import MalformedHeader, Missing, Truncated

SIGNATURE = b"\r\n\r\n\0\r\nQUIT\n"
#: The fixed part: signature, version and command, family and protocol, and the length of the rest.
FIXED = struct.Struct("!12sBBH")
#: The maximum size of a header. It limits what an unauthenticated peer can make us buffer.
MAX_SIZE = 2048

_PROXY = 0x21  # version 2, command PROXY
_TCP4, _TCP6, _FAMILY_OFFSET = 0x11, 0x21, 13
_V4 = struct.Struct("!4s4sHH")
_V6 = struct.Struct("!16s16sHH")
_TLV = struct.Struct("!BH")


class ProxyHeader(NamedTuple):
    """A decoded header. `fields` are its TLVs as (type, value), in order."""

    client: bytes
    client_port: int
    server: bytes
    server_port: int
    fields: list[tuple[int, bytes]]


def encode(client: bytes, client_port: int, server: bytes, server_port: int, fields: bytes) -> bytes:
    """Encode a header. `fields` are its concatenated TLVs, each from `field`. Raises ValueError if it is too long."""
    if is_v4(client) and is_v4(server):
        family = _TCP4
        addresses = _V4.pack(client[12:], server[12:], client_port, server_port)
    else:
        family = _TCP6
        addresses = _V6.pack(client, server, client_port, server_port)
    length = len(addresses) + len(fields)
    if FIXED.size + length > MAX_SIZE:
        raise ValueError(f"a header of {FIXED.size + length} bytes, more than {MAX_SIZE}")
    return FIXED.pack(SIGNATURE, _PROXY, family, length) + addresses + fields


def field(kind: int, value: bytes) -> bytes:
    """Encode one TLV."""
    return _TLV.pack(kind, len(value)) + value


def size(data: bytes) -> int:
    """Return the size of the header at the start of `data`. Raises Truncated, Missing or MalformedHeader."""
    if len(data) < FIXED.size:
        if not SIGNATURE.startswith(data[: len(SIGNATURE)]):
            raise Missing("the stream does not begin with a PROXY header")
        raise Truncated(FIXED.size)
    signature, command, family, length = FIXED.unpack_from(data)
    if signature != SIGNATURE:
        raise Missing("the stream does not begin with a PROXY header")
    if command != _PROXY or family not in (_TCP4, _TCP6):
        raise MalformedHeader(
            f"version and command {command:#x}, family and protocol {family:#x}: not a proxied TCP stream"
        )
    if FIXED.size + length > MAX_SIZE:
        raise MalformedHeader(f"a header of {FIXED.size + length} bytes, more than {MAX_SIZE}")
    return FIXED.size + int(length)


def decode(data: bytes) -> ProxyHeader:
    """Decode the header at the start of `data`, ignoring what follows. Raises Truncated, Missing or MalformedHeader."""
    end = size(data)
    if len(data) < end:
        raise Truncated(end)
    offset = FIXED.size
    try:
        if data[_FAMILY_OFFSET] == _TCP4:
            client, server, client_port, server_port = _V4.unpack_from(data[:end], offset)
            client, server = MAPPED + client, MAPPED + server
            offset += _V4.size
        else:
            client, server, client_port, server_port = _V6.unpack_from(data[:end], offset)
            offset += _V6.size
        fields = []
        while offset < end:
            kind, length = _TLV.unpack_from(data, offset)
            offset += _TLV.size + length
            fields.append((kind, data[offset - length : offset]))
    except struct.error:
        raise MalformedHeader("a header too short for what it says") from None
    if offset != end:
        raise MalformedHeader("a field that reaches beyond the header")
    return ProxyHeader(client, client_port, server, server_port, fields)
