"""Lets a program bind the address of its hostname, which then stands for its virtual IP."""

from __future__ import annotations

from socket import AF_INET, AF_INET6

from appswitch.linux.sockets import sockaddr
from appswitch.model.address import is_any, is_loopback
from appswitch.table import redirects
from appswitch.table.store import Table

_MINIMUM_SIZES: dict[int, int] = {AF_INET: sockaddr.IN_SIZE, AF_INET6: sockaddr.IN6_MINIMUM}


def for_bind(table: Table, vip: bytes, raw: bytes) -> bytes:
    """Return the sockaddr `raw` of a bind(), with the virtual IP in place of one of its instance addresses."""
    family = int.from_bytes(raw[:2], "little")
    if family not in _MINIMUM_SIZES or len(raw) < _MINIMUM_SIZES[family]:
        return raw
    address, port = sockaddr.decode(raw)
    if is_any(address) or is_loopback(address):
        return raw
    instance = redirects.to_instance(table, address)
    return sockaddr.encode(family, vip, port) if instance is not None and instance.destination == vip else raw
