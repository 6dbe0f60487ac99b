"""Answers `appswitch reservations`: the names and addresses that stay reserved for other hosts of a secure cluster."""

from __future__ import annotations

from appswitch.model import capabilities
from appswitch.model.address import unpack
from appswitch.model.secure.reservation import Reservation
from appswitch.switch.policy.owners import outdated_members
from appswitch.switch.queries.view import Row, View
from appswitch.table.store import Table


def reservations(_: View, table: Table) -> Row:
    """Return the held reservations, and the members that run 0.3.0, which has none."""
    members = table.members()
    held = sorted(reservation for reservation, is_held in table.reservations.all().items() if is_held)
    rows = [
        {
            "name": reservation.name or None,
            "address": unpack(reservation.address),
            "host": reservation.host,
            "host_state": members.get(reservation.host, {}).get("state", "failed"),
            "in_use": _is_in_use(table, reservation),
        }
        for reservation in held
    ]
    is_secure = table.trust.authority() is not None
    return {"reservations": rows, "outdated": outdated_members(table, capabilities.RESERVATIONS) if is_secure else []}


def _is_in_use(table: Table, reservation: Reservation) -> bool:
    """Return whether a live program has taken the name, or else the address, and so outranks the reservation."""
    if reservation.name:
        return table.vip_of(reservation.name) is not None or bool(table.engine_namespaces.with_alias(reservation.name))
    return table.names_of(reservation.address) is not None
