"""Decides at which addresses the switch answers DNS itself, and at which port 53 is ordinary traffic."""

from collections.abc import Container as Addresses
from functools import cache
from ipaddress import IPv4Network

from appswitch.limits.bounded_dict import BoundedDict
from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model.address import is_any, is_link_local6, is_loopback, pack, unpack
from appswitch.model.containers.container import Container
from appswitch.model.identity import vip_behind
from appswitch.model.service import TCP, UDP
from appswitch.model.virtual_ip import resolver_address
from appswitch.table import redirects
from appswitch.table.connections.ends import SocketRecord
from appswitch.table.store import Table

#: How many virtual IPs are remembered as DNS servers. At a forgotten one, the switch answers while its server is down.
_MAX_SERVERS = 1024


class DnsInterception:
    """`host_resolvers` has the addresses of the host's resolvers, which a program may have in its own settings."""

    def __init__(self, table: Table, virtual_range: str, host_resolvers: Addresses[bytes]) -> None:
        self._table = table
        self._virtual_range = virtual_range
        self._host_resolvers = host_resolvers
        self._known_servers = BoundedDict[bytes, None](_MAX_SERVERS)

    def applies(self, container: Container | None, address: bytes, *, direct_dns: bool) -> bool:
        """Return whether the switch answers at port 53 of an address. The other arguments describe the client."""
        if _is_default_resolver(self._virtual_range, container, address):
            return True
        if self._is_program_server(address):
            return address in self._host_resolvers  # otherwise a user could take the others' queries with `--ip`
        return not (direct_dns and is_outside_server(self._table, self._virtual_range, container, address))

    def _is_program_server(self, address: bytes) -> bool:
        """Return whether a program serves DNS at an address, or did so earlier and may be restarting."""
        vip = _vip_at(self._table, address)
        if _has_rows(self._table, vip):
            self._known_servers[vip] = None
        elif vip in self._known_servers and not (self._table.claims(vip) or self._table.reservation_at(vip)):
            del self._known_servers[vip]
        return vip in self._known_servers


def is_intercepted(table: Table, end: SocketRecord) -> bool:
    """Return whether an open connection leads to the switch's DNS server."""
    return end.is_inside_dns and not _has_rows(table, _vip_at(table, end.peer[0]))


def is_outside_server(table: Table, virtual_range: str, container: Container | None, address: bytes) -> bool:
    """Return whether an address is neither one of the client's default resolvers, nor that of a program or a Service.

    `container` is the client's, if any.
    """
    if _is_default_resolver(virtual_range, container, address):
        return False
    _, is_virtual_ip = table.lookup(vip_behind(address), DNS_PORT, UDP)
    if is_virtual_ip or redirects.to_instance(table, address) is not None or table.cluster_ips.has(address, DNS_PORT):
        return False
    return table.engine_namespaces.at(address, table.engine_namespaces.of(container)) is None


def _is_default_resolver(virtual_range: str, container: Container | None, address: bytes) -> bool:
    if address == _resolver(virtual_range) or is_loopback(address) or is_any(address) or is_link_local6(address):
        return True
    return container is not None and unpack(address) in container.resolvers


def _vip_at(table: Table, address: bytes) -> bytes:
    """Return the virtual IP that an address would stand for. It may be the address of one instance."""
    instance = redirects.to_instance(table, address)
    return vip_behind(address) if instance is None else instance.vip


def _has_rows(table: Table, vip: bytes) -> bool:
    return any(table.lookup(vip, DNS_PORT, protocol)[0] for protocol in (UDP, TCP))


@cache
def _resolver(virtual_range: str) -> bytes:
    return pack(resolver_address(IPv4Network(virtual_range)))
