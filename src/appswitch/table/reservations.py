"""Stores the reservations of a secure cluster (model/reservation.py), by address and by name. The router writes them.

A reservation is written before the claim that it backs, so no reader ever finds neither. It is *held* once its host no
longer has that claim. Readers that route ignore this flag: they only come here if they have found no claim.
"""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import sha256

from appswitch.model.reservation import Reservation
from appswitch.table.codec import pack, unpack
from appswitch.table.storage import TableStorage, put_or_delete, with_prefix

#: The kind of the records in which admin hosts tell the others what is reserved, and what was released.
KIND = "reservations"
#: The first byte of a key, which says what follows it.
_ADDRESS, _NAME = b"a", b"n"
_BATCH_SIZE = 64


class ReservationTable:
    def __init__(self, storage: TableStorage) -> None:
        self._storage = storage
        self._database = storage.open_optional(b"reservations")

    def at(self, address: bytes) -> Reservation | None:
        """Return a reservation of this address, preferring one that is held."""
        return next(iter(self._with_prefix(_ADDRESS + address)), None)

    def named(self, name: str) -> list[Reservation]:
        return list(self._with_prefix(_NAME + _digest(name)))

    def all(self) -> dict[Reservation, bool]:
        """Return all reservations, and whether each is held."""
        return self._with_prefix(_ADDRESS)

    def addresses(self, txn: object) -> list[bytes]:
        return [key[1:17] for key, _ in with_prefix(txn, self._database, _ADDRESS)]  # 16 bytes follow the prefix

    def write(self, changes: Mapping[Reservation, bool | None]) -> None:
        """Set whether these reservations are held; None deletes one. Raises OSError if the disk is full."""
        for batch in self._storage.batches(list(changes.items()), _BATCH_SIZE):
            with self._storage.transaction() as txn:
                for reservation, is_held in batch:
                    value = None if is_held is None else pack([*reservation, is_held])
                    suffix = _digest(repr(reservation))
                    put_or_delete(txn, self._database, _ADDRESS + reservation.address + suffix, value)
                    if reservation.name:
                        put_or_delete(txn, self._database, _NAME + _digest(reservation.name) + suffix, value)
                    self._storage.generations.changed(reservation.address, txn)

    def _with_prefix(self, prefix: bytes) -> dict[Reservation, bool]:
        if self._database is None:
            return {}
        with self._storage.begin() as txn:
            rows = [unpack(value) for _, value in with_prefix(txn, self._database, prefix)]
        rows.sort(key=lambda row: not row[-1])
        return {Reservation(host, name, address): is_held for host, name, address, is_held in rows}


def _digest(text: str) -> bytes:
    return sha256(text.encode(errors="replace")).digest()[:16]
