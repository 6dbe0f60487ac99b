"""Converts between struct sockaddr (ip(7), ipv6(7)) and our 16-byte addresses, in which IPv4 is v4-mapped."""

import struct
from socket import AF_INET, AF_INET6

_V4_MAPPED_PREFIX = bytes(10) + b"\xff\xff"
_IN = struct.Struct("=H2s4s8x")
_IN6 = struct.Struct("=H2s4x16sI")
IN_SIZE = _IN.size
IN6_SIZE = _IN6.size
IN6_MINIMUM = 24  # SIN6_LEN_RFC2133, the shortest that the kernel accepts
_INET = int(AF_INET)
MAX_SIZE = 128  # sizeof(struct sockaddr_storage)


def decode(raw: bytes) -> tuple[bytes, int]:
    """Return the address and port of a sockaddr_in or sockaddr_in6. The caller must have checked its length."""
    port = raw[2] << 8 | raw[3]
    return (_V4_MAPPED_PREFIX + raw[4:8] if raw[0] == _INET else raw[8:24]), port


def scope_id(raw: bytes) -> int:
    """Return the scope id of a sockaddr_in6, or 0 if it is too short to have one."""
    return int.from_bytes(raw[IN6_MINIMUM:IN6_SIZE], "little") if len(raw) >= IN6_SIZE else 0


def encode(family: int, address: bytes, port: int, scope: int = 0) -> bytes:
    """Return the sockaddr that a socket of `family` would report. IPv4 peers of an AF_INET6 socket are v4-mapped."""
    if family == AF_INET6:
        return _IN6.pack(AF_INET6, port.to_bytes(2, "big"), address, scope)
    return _IN.pack(AF_INET, port.to_bytes(2, "big"), address[12:])


def is_of_family(raw: bytes, family: int) -> bool:
    """Return whether this is a complete address of the family AF_INET or AF_INET6."""
    minimum = IN_SIZE if family == AF_INET else IN6_MINIMUM
    return len(raw) >= minimum and int.from_bytes(raw[:2], "little") == family
