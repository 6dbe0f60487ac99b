"""Resolves the names that stay reserved for a host of a secure cluster while it is away.

A client that got an empty answer would search on, and might reach an outside server. So `instances.db` is never empty
while another host of a secure cluster has or reserves `db`. If there is no instance to list, as when all are drained,
it gives the virtual IP of `db`.
"""

from appswitch.model.containers.container import Container
from appswitch.model.identity import Identity
from appswitch.model.instance_address import in_family_of
from appswitch.model.secure.reservation import NOWHERE, Reservation
from appswitch.table.names import full_names, vip_for
from appswitch.table.store import Table


def reserved(table: Table, name: str, client: Identity, container: Container | None) -> Reservation | None:
    """Return the reservation of a name for which `names.matches` has found nothing, with the address to answer.

    A name that a live program has, but that is hidden from the client or ambiguous, is not reserved.
    """
    for full_name in full_names(name, client, container):
        for reservation in table.reservations.named(full_name):
            claims = table.claims(reservation.address)
            namespaces = table.engine_namespaces.with_alias(full_name)
            if any(claim.name == full_name for claim in claims) or any(
                namespace.host == reservation.host for namespace in namespaces
            ):
                if (vip := vip_for(table, name, client, container)) is not None:  # its host has only just returned
                    return reservation._replace(address=vip)
            elif (address := _unused_hostname_address(table, reservation)) is not None:
                return reservation._replace(address=address)
            else:
                return reservation._replace(address=NOWHERE) if claims else reservation
    return None


def _unused_hostname_address(table: Table, reservation: Reservation) -> bytes | None:
    """Return a reserved hostname's own address. A client such as nginx still uses the answer after its return."""
    address = table.reservations.hostname_address(reservation)
    if address is None or table.claims(address) or table.instance_addresses.at(address, limit=1):
        return None
    return in_family_of(reservation.address, address)
