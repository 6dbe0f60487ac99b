"""Gives this host's programs their instance addresses (`model.instance_address`), and writes those to the table."""

from appswitch.model import instance_address
from appswitch.model.address import unpack
from appswitch.model.instance_address import InstanceAddresses
from appswitch.switch.registry import ProgramEntry, Registry
from appswitch.table import instances
from appswitch.table.cluster.record_index import INSTANCE
from appswitch.table.store import Table


def assign(table: Table, registry: Registry, entry: ProgramEntry) -> None:
    """Choose a named program's addresses. It gets none if the range is full, or the policy reserves it for others."""
    identity = entry.identity
    if not identity.named or entry.instance_address:
        return
    others = registry.entries.values()
    taken = {address for each in others for address in (each.identity.vip, *each.instance_addresses)}
    owners = table.policy.owners()
    claimant = table.policy.claimant("", identity.uid)

    def is_free(address: bytes) -> bool:
        if address in taken or table.names_of(address) is not None or owners.refusal(claimant, addresses=[address]):
            return False
        # A record of this host that is not `taken` belongs to a program that has just exited.
        if any(each.host for each in table.instance_addresses.at(address)):
            return False
        reservation = table.reservations.at(address)
        return reservation is None or reservation.address == identity.vip

    siblings = [each for each in others if each.identity.vip == identity.vip and each is not entry]
    entry.instance_address = _of_container(entry, siblings) or instance_address.for_program(
        identity.name_or_address, table.own_name(), registry.network, is_free
    )
    taken.add(entry.instance_address)
    if entry.instance_address and (hostname := entry.hostname) and hostname != identity.name:
        holders: list[ProgramEntry | InstanceAddresses] = [*siblings, *instances.under(table, identity.vip)]
        shared = max((each.hostname_address for each in holders if each.hostname == hostname), default=b"")
        entry.hostname_address = shared or instance_address.for_hostname(hostname, registry.network, is_free)


def assign_to_new(table: Table, registry: Registry, entry: ProgramEntry) -> None:
    """Like `assign`, for a program that has not started yet, and so can still see its hostname's address itself."""
    assign(table, registry, entry)
    if entry.hostname_address:
        entry.own_address = unpack(instance_address.in_family_of(entry.identity.vip, entry.hostname_address))


def is_assigned(table: Table, registry: Registry, address: bytes) -> bool:
    """Return whether a program of any host has this instance address."""
    is_local = any(address in entry.instance_addresses for entry in registry.entries.values())
    return is_local or any(each.host for each in instances.at(table, address))


def _of_container(entry: ProgramEntry, siblings: list[ProgramEntry]) -> bytes:
    """Return the address that the program's container or pod already has, or b""."""
    if (container := entry.container) is None or not container.engine_namespace:
        return b""
    beside = (
        each for each in siblings if each.container and each.container.engine_namespace == container.engine_namespace
    )
    return next((each.instance_address for each in beside), b"")


def publish(table: Table, entry: ProgramEntry) -> None:
    """Write a program's addresses, if it has any. Raises OSError if the disk is full."""
    if not entry.instance_address:
        return
    identity = entry.identity
    record = InstanceAddresses("", entry.number, identity.name, identity.vip, identity.uid, entry.instance_address)
    if entry.hostname and entry.hostname_address:
        record = record._replace(hostname=entry.hostname, hostname_address=entry.hostname_address)
    table.records.put(INSTANCE, str(entry.number), record.value())


def withdraw(table: Table, entry: ProgramEntry) -> None:
    """Delete the addresses of a program that has exited. Raises OSError if the disk is full."""
    if entry.instance_address:
        table.records.put(INSTANCE, str(entry.number), None)


def restore(table: Table, registry: Registry) -> list[ProgramEntry]:
    """Bring the table up to date after a restart or an upgrade. Return the programs that had no addresses before."""
    for record in table.records.of_kind(INSTANCE):
        if not record.host and int(record.key) not in registry.entries:
            table.records.put(INSTANCE, record.key, None)
    new = [entry for entry in registry.attached() if entry.identity.named and not entry.instance_address]
    for entry in registry.attached():
        assign(table, registry, entry)
        publish(table, entry)
    return new
