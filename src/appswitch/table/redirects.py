"""Finds out whether a destination stands for a part of a virtual IP (`model.routing.redirect`)."""

from appswitch.model.address import is_loopback, is_v4
from appswitch.model.containers.container import Container
from appswitch.model.identity import Identity, vip_behind
from appswitch.model.routing.redirect import Redirect, ToHost, ToInstance, destination_for
from appswitch.model.routing.resolve import vip_and_destination
from appswitch.model.service import Service
from appswitch.table import instances
from appswitch.table.store import Table


def find(
    table: Table, client: Identity, container: Container | None, address: bytes, port: int, protocol: int
) -> Redirect | None:
    """Return what a destination stands for, or None if it means only itself."""
    if (redirect := to_instance(table, address)) is not None:
        return redirect
    if container is not None and container.plain:  # it must reach what it reaches under runc
        return None
    return _to_host(table, client, address, port, protocol)


def to_instance(table: Table, address: bytes) -> ToInstance | None:
    if not (found := instances.at(table, vip_behind(address))):
        return None
    vip = found[0].vip
    if is_v4(address) and not is_v4(vip):
        return None
    return ToInstance(vip, destination_for(vip, address), frozenset((each.host, each.program) for each in found))


def select_for_loopback(table: Table, program: int, destination: bytes, rows: list[Service]) -> list[Service]:
    """Return the instances that a program of this host chooses from, among those of its own virtual IP at one port.

    If it has a hostname, loopback leads where that does. Otherwise it might register with another instance's helper,
    such as Erlang's epmd, while its peers ask the one at its hostname.
    """
    if len(rows) < 2 or not is_loopback(destination):
        return rows
    own = table.instances.get(str(program))
    if own is None or not own.hostname:
        return rows
    programs = frozenset((each.host, each.program) for each in instances.at(table, own.hostname_address))
    return ToInstance(own.vip, destination, programs).select(rows)


def _to_host(table: Table, client: Identity, address: bytes, port: int, protocol: int) -> ToHost | None:
    # Several hosts may have one address, such as that of Docker's bridge. This host's own addresses mean the machine.
    hosts = table.host_addresses.at(address, limit=2)
    if len(hosts) != 1 or not (host := hosts[0].host) or hosts[0].has_native_server(port, protocol):
        return None
    if table.is_claimed_for(address, client.uid) or table.reservations.at(address) is not None:
        return None
    users = {claim.uid for claim in table.claims(client.vip) if claim.host == host}
    owners = table.policy.owners()
    if not users or any(owners.refusal(table.policy.claimant(host, uid), addresses=[address]) for uid in users):
        return None
    return ToHost(client.vip, destination_for(client.vip, address), host)


def dependencies(table: Table, client: Identity, address: bytes) -> list[bytes]:
    """Return the addresses whose changes in the table may alter the result of `find`."""
    address = vip_behind(address)
    vips = {each.vip for each in table.instance_addresses.at(address)}
    if table.host_addresses.at(address, limit=1):
        vips.add(client.vip)
    return [address, *vips]


def server_address(table: Table, client: Identity, address: bytes) -> bytes:
    """Return the address that the server sees on an open connection between programs, given the client's peer."""
    if (redirect := to_instance(table, address)) is not None:
        return redirect.destination
    if not table.is_claimed_for(address, client.uid) and table.host_addresses.at(address, limit=1):
        return destination_for(client.vip, address)
    return address


def service_name(table: Table, client: Identity, address: bytes) -> str | None:
    """Return the name of the service at a destination, for the record of a flow that has reached no instance."""
    vip, _ = vip_and_destination(client, address)
    if names := table.names_of(vip) or [each.name for each in instances.at(table, vip) if each.name]:
        return names[0]
    hold = table.holds.at(vip)
    return None if hold is None else hold.claim.name
