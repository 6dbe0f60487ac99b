"""Encodes the *notices* in which an admin host tells the others what is reserved, and what it has released.

They reach hosts that have joined since the reservation began, or that were away. A notice is the value of a replicated
record: [MessagePack of [author, reserved rows, released rows], the authority's signature]. Other members' word does not
count, because they could block any outside name with it, or release a name into the clear.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgpack

from appswitch.features.secure.trust.signing import Signer, is_signed
from appswitch.model.secure.reservation import Reservation

_PURPOSE = b"appswitch reservations 1\0"
#: The rows in one notice. With the longest names, they fit into one record.
_ROWS_PER_NOTICE = 64


class ReservationNotice(NamedTuple):
    """`reserved` has the last epoch in which the host had each reservation."""

    reserved: dict[Reservation, int]
    released: list[Reservation]


def encode(
    admin: Signer, author: str, reserved: Mapping[Reservation, int], released: Sequence[Reservation]
) -> list[list[bytes]]:
    """Return as many signed notices as these reservations and releases need."""
    reserved_rows = [[*reservation.row(), epoch] for reservation, epoch in reserved.items()]
    released_rows = [reservation.row() for reservation in released]
    starts = range(0, max(len(reserved_rows), len(released_rows)), _ROWS_PER_NOTICE)
    parts = (slice(start, start + _ROWS_PER_NOTICE) for start in starts)
    payloads = (msgpack.packb([author, reserved_rows[part], released_rows[part]]) for part in parts)
    return [[payload, admin.sign(_PURPOSE, payload)] for payload in payloads]


def decode(authority_key: bytes, author: str, value: object) -> ReservationNotice | None:
    """Return the notice in a record of the host `author`, or None unless an admin has signed it as that host's."""
    match value:
        case [bytes(payload), bytes(signature), *_] if is_signed(authority_key, _PURPOSE, payload, signature):
            try:
                signed_author, reserved_rows, released_rows, *_ = msgpack.unpackb(payload)
                reserved = {Reservation.of(row): int(epoch) for *row, epoch in reserved_rows}
                notice = ReservationNotice(reserved, list(map(Reservation.of, released_rows)))
            except ValueError, TypeError, OverflowError:
                return None
            return notice if signed_author == author else None
    return None
