"""Tells the outside DNS servers, which `--direct-dns` lets a program reach, from those that stand for the switch."""

from __future__ import annotations

from functools import cache
from ipaddress import IPv4Network

from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model.address import is_any, is_link_local6, is_loopback, pack, unpack
from appswitch.model.containers.container import Container
from appswitch.model.identity import vip_behind
from appswitch.model.service import UDP
from appswitch.model.virtual_ip import resolver_address
from appswitch.table import redirects
from appswitch.table.store import Table


def is_outside_server(table: Table, virtual_range: str, container: Container | None, address: bytes) -> bool:
    """Return whether an address is neither one of the client's default resolvers, nor that of a program or a Service.

    `container` is the client's, if any.
    """
    if address == _resolver(virtual_range) or is_loopback(address) or is_any(address) or is_link_local6(address):
        return False
    if container is not None and unpack(address) in container.resolvers:
        return False
    _, is_virtual_ip = table.lookup(vip_behind(address), DNS_PORT, UDP)
    if is_virtual_ip or redirects.to_instance(table, address) is not None or table.cluster_ips.has(address, DNS_PORT):
        return False
    return table.engine_namespaces.at(address, table.engine_namespaces.of(container)) is None


@cache
def _resolver(virtual_range: str) -> bytes:
    return pack(resolver_address(IPv4Network(virtual_range)))
