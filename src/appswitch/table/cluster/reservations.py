"""Stores the reservations of a secure cluster, by address and by name. The router writes them.

A reservation is written before the claim that it backs, so no reader ever finds neither. It is *vacant* once its host
no longer has that claim. Readers that route ignore this flag: they only come here if they have found no claim.
"""

from collections.abc import Mapping
from hashlib import sha256
from typing import Any

from appswitch.model.instance_address import InstanceAddresses
from appswitch.model.secure.reservation import Reservation
from appswitch.table.codec import pack, unpack
from appswitch.table.storage import TableStorage, put_or_delete, with_prefix

#: The kind of the records in which admin hosts tell the others what is reserved, and what was released.
KIND = "reservations"
#: The first byte of a key, which says what follows it.
_ADDRESS, _NAME = b"a", b"n"
#: The instance addresses that belong to a reservation: by that address, and by the reservation.
_INSTANCE = b"i"
_INSTANCES_OF = b"o"
#: The address of a reserved hostname, by the reservation.
_HOSTNAME = b"h"
_BATCH_SIZE = 64


class ReservationTable:
    def __init__(self, storage: TableStorage) -> None:
        self._storage = storage
        self._database = storage.open(b"reservations")

    def at(self, address: bytes) -> Reservation | None:
        """Return a reservation of this address, preferring one that is vacant, or else the one of its instance."""
        return next(iter(self._with_prefix(_ADDRESS + address) or self._with_prefix(_INSTANCE + address)), None)

    def keep_addresses(self, instance: InstanceAddresses, txn: Any) -> None:
        """Reserve the addresses of an instance that is gone, for as long as its name stays reserved for its host."""
        for name, address in zip((instance.name or "", instance.hostname), instance.addresses, strict=False):
            suffix = _digest(repr(Reservation(instance.host, name, instance.vip)))
            if (value := txn.get(_ADDRESS + instance.vip + suffix, db=self._database)) is not None:
                txn.put(_INSTANCE + address + suffix, value, db=self._database)
                txn.put(_INSTANCES_OF + suffix + address, address, db=self._database)
                if address == instance.hostname_address:
                    txn.put(_HOSTNAME + suffix, address, db=self._database)

    def hostname_address(self, reservation: Reservation) -> bytes | None:
        """Return the instance address of a reserved name, if that was the hostname of an instance that is gone."""
        with self._storage.begin() as txn:
            address = txn.get(_HOSTNAME + _digest(repr(reservation)), db=self._database)
            return None if address is None else bytes(address)

    def _release_addresses(self, suffix: bytes, txn: Any) -> None:
        txn.delete(_HOSTNAME + suffix, db=self._database)
        for key, address in list(with_prefix(txn, self._database, _INSTANCES_OF + suffix)):
            txn.delete(key, db=self._database)
            txn.delete(_INSTANCE + address + suffix, db=self._database)
            self._storage.generations.changed(address, txn)

    def named(self, name: str) -> list[Reservation]:
        return list(self._with_prefix(_NAME + _digest(name)))

    def all(self) -> dict[Reservation, bool]:
        """Return all reservations, and whether each is vacant."""
        return self._with_prefix(_ADDRESS)

    def addresses(self, txn: object) -> list[bytes]:
        keys = (key for prefix in (_ADDRESS, _INSTANCE) for key, _ in with_prefix(txn, self._database, prefix))
        return [key[1:17] for key in keys]  # 16 bytes follow the prefix

    def write(self, changes: Mapping[Reservation, bool | None]) -> None:
        """Set whether these reservations are vacant; None deletes one. Raises OSError if the disk is full."""
        for batch in self._storage.batches(list(changes.items()), _BATCH_SIZE):
            with self._storage.transaction() as txn:
                for reservation, is_vacant in batch:
                    value = None if is_vacant is None else pack([*reservation, is_vacant])
                    suffix = _digest(repr(reservation))
                    put_or_delete(txn, self._database, _ADDRESS + reservation.address + suffix, value)
                    if reservation.name:
                        put_or_delete(txn, self._database, _NAME + _digest(reservation.name) + suffix, value)
                    if value is None:
                        self._release_addresses(suffix, txn)
                    self._storage.generations.changed(reservation.address, txn)

    def _with_prefix(self, prefix: bytes) -> dict[Reservation, bool]:
        with self._storage.begin() as txn:
            rows = [unpack(value) for _, value in with_prefix(txn, self._database, prefix)]
        rows.sort(key=lambda row: not row[-1])
        return {Reservation(host, name, address): is_vacant for host, name, address, is_vacant in rows}


def _digest(text: str) -> bytes:
    return sha256(text.encode(errors="replace")).digest()[:16]
