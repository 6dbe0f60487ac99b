"""Writes loopback addresses for the datagrams between hosts, where each must say whose loopback it is.

A scoped address has 16 bytes: the prefix febf, ten bytes of the SHA-256 of the virtual IP (the *scope*), and the last
four bytes of the loopback address. It is link-local, so it is nobody's virtual IP.
"""

import hashlib

from appswitch.model.address import LOOPBACK6, MAPPED, is_loopback

_PREFIX = b"\xfe\xbf"
SCOPE_SIZE = 12


def scope_of(vip: bytes) -> bytes:
    """Return the first `SCOPE_SIZE` bytes of this virtual IP's scoped addresses."""
    return (_PREFIX + hashlib.sha256(vip).digest())[:SCOPE_SIZE]


def is_scoped(address: bytes) -> bool:
    return address.startswith(_PREFIX)


def encode(address: bytes, vip: bytes) -> bytes:
    """Return an address as a header has it, if a program with this virtual IP uses it."""
    return scope_of(vip) + address[SCOPE_SIZE:] if is_loopback(address) else address


def decode(address: bytes, vip: bytes) -> bytes | None:
    """Return what a header's address means to a program with this virtual IP, or None if it is another's loopback."""
    if not is_scoped(address):
        return None if is_loopback(address) else address
    if not address.startswith(scope_of(vip)):
        return None
    return MAPPED + address[SCOPE_SIZE:] if address[SCOPE_SIZE] == 127 else LOOPBACK6


def is_within_vip(source: bytes, destination: bytes) -> bool:
    """Return whether a header's addresses are those of two programs with the same virtual IP."""
    return source == destination or is_scoped(source) or is_scoped(destination)
