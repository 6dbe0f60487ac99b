"""Decides at which addresses the switch answers DNS itself, and at which port 53 is ordinary traffic.

The switch answers at a client's own resolvers, so that those know the programs' names. It also answers at the host's
resolvers, to which it passes all other names. Any other server gets its queries itself, with two exceptions:

- A container that uses its engine's resolv.conf may have written any server into it. The relay asks that server.
- The switch must see all lookups of a restricted client. It answers for the programs' names, and refuses the others.
"""

from collections.abc import Container as Addresses
from functools import cache
from ipaddress import IPv4Network

from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model.address import is_any, is_link_local6, is_loopback, pack, unpack
from appswitch.model.containers.container import Container
from appswitch.model.identity import Identity, vip_behind
from appswitch.model.options import dns_forward
from appswitch.model.policy import by_name
from appswitch.model.service import TCP, UDP
from appswitch.model.virtual_ip import resolver_address
from appswitch.table import redirects
from appswitch.table.connections.ends import SocketRecord
from appswitch.table.own_ports import USED
from appswitch.table.store import Table

#: The address of systemd-resolved. It stays the switch's, because a DNS server may pass its queries on to there.
STUB_RESOLVER = pack("127.0.0.53")


class DnsInterception:
    """`host_resolvers` has the addresses of the host's resolvers, and `setting` is that of `up --dns-forward`."""

    def __init__(self, table: Table, virtual_range: str, host_resolvers: Addresses[bytes], setting: str) -> None:
        self._table = table
        self._virtual_range = virtual_range
        self._resolver = _resolver(virtual_range)
        self._host_resolvers = host_resolvers
        self._is_strict = setting == dns_forward.ALLOWED

    def applies(
        self, client: Identity, container: Container | None, address: bytes, *, direct_dns: bool, is_restricted: bool
    ) -> bool:
        """Return whether the switch answers at port 53 of an address. The other arguments describe the client.

        `is_restricted` means that it has `--egress deny`, or an allow list that is enforced.
        """
        if address == self._resolver:
            return True
        if _is_default_resolver(self._virtual_range, container, address):
            return container is not None or not self.is_own_loopback(client, address)
        if _has_rows(self._table, _vip_at(self._table, address), client):
            return address in self._host_resolvers  # otherwise a user could take the others' queries with `--ip`
        if direct_dns and is_outside_server(self._table, self._virtual_range, container, address):
            return False
        if (container is not None and container.has_engine_names) or address in self._host_resolvers:
            return True
        return not direct_dns and (is_restricted or self._is_strict or self._is_restricted_by_policy(client))

    def is_own_loopback(self, client: Identity, address: bytes) -> bool:
        """Return whether an address means the client's own DNS server, which may be restarting."""
        if address == STUB_RESOLVER or not (is_loopback(address) or is_any(address)):
            return False
        use = self._table.own_ports.get(client, DNS_PORT)
        return (use is not None and use.kind != USED) or _has_rows(self._table, client.vip, client)

    def is_chosen(self, container: Container | None, address: bytes) -> bool:
        """Return whether a client has chosen a server itself, instead of one of the resolvers that it was given."""
        return address != self._resolver and not _is_default_resolver(self._virtual_range, container, address)

    def is_stranger(self, container: Container | None, address: bytes) -> bool:
        """Return whether the switch has taken a query for a server that it does not ask."""
        if container is not None and container.has_engine_names:
            return False
        return self.is_chosen(container, address) and address not in self._host_resolvers

    def _is_restricted_by_policy(self, client: Identity) -> bool:
        access = self._table.policy.access()
        if access.policy is None:
            return False
        party = access.party(client)
        return by_name.is_denied_some_name(access, party) or not by_name.may_reach_outside(access, party)


def is_intercepted(table: Table, end: SocketRecord) -> bool:
    """Return whether an open connection leads to the switch's DNS server."""
    return end.is_inside_dns and not _has_rows(table, _vip_at(table, end.peer[0]))


def is_outside_server(table: Table, virtual_range: str, container: Container | None, address: bytes) -> bool:
    """Return whether an address is neither one of the client's default resolvers, nor that of a program or a Service.

    `container` is the client's, if any.
    """
    if _is_default_resolver(virtual_range, container, address):
        return False
    is_virtual_ip = table.is_claimed_for(vip_behind(address), None)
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


def _has_rows(table: Table, vip: bytes, client: Identity | None = None) -> bool:
    return any(table.lookup(vip, DNS_PORT, protocol, client)[0] for protocol in (UDP, TCP))


@cache
def _resolver(virtual_range: str) -> bytes:
    return pack(resolver_address(IPv4Network(virtual_range)))
