"""Resolves the names that stay reserved for a host of a secure cluster while it is away.

A client that got an empty answer would search on, and might reach an outside server. So `instances.db` is never empty
while another host of a secure cluster has or reserves `db`. If there is no instance to list, as when all are drained,
it gives the virtual IP of `db`.
"""

from collections.abc import Sequence

from appswitch.model.containers.container import Container
from appswitch.model.identity import Claim, Identity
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
            if _is_in_use(table, full_name, reservation, claims):
                # Its host may have only just returned, after the caller's lookup. Otherwise the client may not see it.
                if (vip := vip_for(table, name, client, container)) is not None:
                    return reservation._replace(address=vip)
                continue
            if (address := _unused_hostname_address(table, reservation)) is not None:
                return reservation._replace(address=address)
            if claims:  # a program of another name has the address now, and must not get this name's clients
                return reservation._replace(address=NOWHERE)
            return reservation
    return None


def _is_in_use(table: Table, full_name: str, reservation: Reservation, claims: Sequence[Claim]) -> bool:
    """Return whether a live program has a reserved name: by a claim to its address, or as a container's alias."""
    namespaces = table.engine_namespaces.with_alias(full_name)
    return any(claim.name == full_name for claim in claims) or any(each.host == reservation.host for each in namespaces)


def _unused_hostname_address(table: Table, reservation: Reservation) -> bytes | None:
    """Return a reserved hostname's own address. A client such as nginx keeps it until the host is back."""
    address = table.reservations.hostname_address(reservation)
    if address is None or table.claims(address) or table.instance_addresses.at(address, limit=1):
        return None
    return in_family_of(reservation.address, address)
