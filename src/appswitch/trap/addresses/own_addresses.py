"""Lets a program bind the addresses that it is shown as its own: its hostname's, and its link-local source."""

from socket import AF_INET, AF_INET6

from appswitch.launch.namespace_setup import LINK_LOCAL_SOURCE
from appswitch.linux.sockets import sockaddr
from appswitch.linux.sockets.view import View
from appswitch.model.address import is_any, is_loopback, pack
from appswitch.table import redirects
from appswitch.table.store import Table
from appswitch.trap.inspection.namespaces import device_index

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


def with_scope(sock: View, raw: bytes) -> bytes:
    """Return the sockaddr `raw` of a bind(), with the scope that the kernel demands for the link-local source.

    getsockname() reports that address without one, and programs such as mtr bind what they have learned there.
    """
    if not sockaddr.is_of_family(raw, AF_INET6) or sockaddr.scope_id(raw):
        return raw
    address, port = sockaddr.decode(raw)
    return sockaddr.encode(AF_INET6, address, port, device_index(sock)) if address == pack(LINK_LOCAL_SOURCE) else raw
