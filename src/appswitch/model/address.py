"""IP addresses in the switch's internal form: 16 bytes, with IPv4 as IPv4-mapped IPv6 (RFC 4291, 2.5.5.2).

One form for both families gives keys a fixed length, and is exactly what an AF_INET6 socket reports for an IPv4 peer.
"""

from socket import AF_INET, AF_INET6, inet_ntop, inet_pton

MAPPED = bytes(10) + b"\xff\xff"
ANY = bytes(16)
ANY4 = MAPPED + bytes(4)
LOOPBACK4 = MAPPED + b"\x7f\0\0\1"
LOOPBACK6 = bytes(15) + b"\1"
#: fe80::1, the IPv6 address on the device of a program whose virtual IP is IPv4.
OWN_LINK = b"\xfe\x80" + bytes(13) + b"\1"


def pack(text: str) -> bytes:
    """Convert an address from text to 16 bytes. Raises ValueError if it is neither IPv4 nor IPv6."""
    try:
        return inet_pton(AF_INET6, text) if ":" in text else MAPPED + inet_pton(AF_INET, text)
    except OSError, UnicodeError:
        raise ValueError(f"{text!r} is not an IPv4 or IPv6 address") from None


def unpack(address: bytes) -> str:
    if address.startswith(MAPPED):
        return inet_ntop(AF_INET, address[12:])
    return inet_ntop(AF_INET6, address)


def is_v4(address: bytes) -> bool:
    return address.startswith(MAPPED)


def is_any(address: bytes) -> bool:
    """Return whether this is 0.0.0.0 or ::, which connect() treats as loopback and bind() as every address."""
    return address in (ANY, ANY4)


def is_loopback(address: bytes) -> bool:
    return address == LOOPBACK6 or (address[:12] == MAPPED and address[12] == 127)


def is_link_local(address: bytes) -> bool:
    """Return whether this is an IPv4 link-local address (RFC 3927), which programs without a name or IP get."""
    return is_v4(address) and address[12:14] == b"\xa9\xfe"


def is_link_local6(address: bytes) -> bool:
    """Return whether this is in fe80::/10."""
    return address[0] == 0xFE and address[1] & 0xC0 == 0x80


def loopback_like(address: bytes) -> bytes:
    return LOOPBACK4 if is_v4(address) else LOOPBACK6


def is_multicast(address: bytes) -> bool:
    """Return whether this is multicast or broadcast. Like Linux, treat the rest of 240.0.0.0/4 as unicast."""
    return (224 <= address[12] <= 239 or address[12:] == b"\xff" * 4) if is_v4(address) else address[0] == 0xFF


def show(address: bytes, port: int) -> str:
    """Format an address and port as `1.2.3.4:80` or `[2001:db8::1]:80`."""
    return f"{unpack(address)}:{port}" if is_v4(address) else f"[{unpack(address)}]:{port}"
