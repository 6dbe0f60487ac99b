"""Answers `appswitch reservations`: the names and addresses that stay reserved for absent hosts and ended programs."""

import math
import time

from appswitch.model.address import unpack
from appswitch.model.holds import Hold
from appswitch.model.secure.reservation import Reservation
from appswitch.switch.queries.view import Row, View
from appswitch.table.store import Table
from appswitch.util import previous_release


def reservations(_: View, table: Table) -> Row:
    """Return the vacant reservations and the holds."""
    members = table.members()
    vacant = sorted(reservation for reservation, is_vacant in table.reservations.all().items() if is_vacant)
    rows: list[Row] = [
        {
            "name": reservation.name or None,
            "address": unpack(reservation.address),
            "host": reservation.host,
            "host_state": members.get(reservation.host, {}).get("state", "failed"),
            "in_use": _is_in_use(table, reservation),
            "expires_in": None,
        }
        for reservation in vacant
    ]
    own_name = table.policy.host()
    replaced = set(vacant)
    rows += [
        {
            "name": hold.claim.name,
            "address": unpack(hold.address),
            "host": hold.claim.host or own_name,
            "host_state": members.get(hold.claim.host, {}).get("state", "failed") if hold.claim.host else "alive",
            "in_use": False,
            "expires_in": seconds_left(hold),
        }
        for hold in table.holds.all()
        if (as_reservation := Reservation(hold.claim.host, hold.claim.name or "", hold.claim.vip)) not in replaced
        and not _is_in_use(table, as_reservation)
    ]
    return {"reservations": rows} | previous_release.NO_OUTDATED_HOSTS


def seconds_left(hold: Hold) -> int:
    return max(0, math.ceil(hold.until - time.monotonic()))


def _is_in_use(table: Table, reservation: Reservation) -> bool:
    """Return whether a live program has taken the name, or else the address, and so outranks the reservation."""
    if reservation.name:
        return table.vip_of(reservation.name) is not None or bool(table.engine_namespaces.with_alias(reservation.name))
    return table.names_of(reservation.address) is not None
