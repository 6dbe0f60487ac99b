"""Stores the injected faults of this host, and counts their hits. They are neither replicated nor saved.

Each hit is a write transaction, so `--first` is exact across processes, and no hit follows a fault's end. A process
imports this module only once `Table.has_faults` is true.
"""

import random
import time
from collections.abc import Collection, Iterable
from typing import Any

import msgpack

from appswitch.model.faults import ACTIVE, FaultTarget, InjectedFault
from appswitch.model.identity import Identity, Refusal
from appswitch.table.codec import pack
from appswitch.table.storage import TableStorage, put_or_delete, with_prefix

#: The maximum number of faults in force, and of ended ones that are kept for their hit counts.
MAX_IN_FORCE, MAX_ENDED = 64, 256
_PREFIX = b"fault/"


class FaultTable:
    """The faults in `database`. Its key `until_key` has the time at which the last one expires, if any is in force."""

    def __init__(self, storage: TableStorage, database: Any, until_key: bytes) -> None:
        self._storage = storage
        self._database = database
        self._until_key = until_key
        self._generation = -1
        self._cached: list[InjectedFault] = []

    def all(self) -> list[InjectedFault]:
        """Return the faults in force and the last ended ones, oldest first, with their current hits."""
        with self._storage.begin() as txn:
            return self._read(txn)

    def in_force(self) -> list[InjectedFault]:
        """Return the faults in force, oldest first. `is_spent` is current, but the exact hits are not."""
        now = time.monotonic()
        with self._storage.begin() as txn:
            if (generation := self._storage.generations.of_all(txn)) != self._generation:
                self._generation = generation
                self._cached = [fault for fault in self._read(txn) if fault.is_in_force(now)]
        return [fault for fault in self._cached if fault.is_in_force(now)]

    def active_for(self, program: int, identity: Identity, effects: Collection[str]) -> list[InjectedFault]:
        """Return the faults with one of these effects that can take a hit from this client."""
        return [
            fault
            for fault in self.in_force()
            if fault.effect in effects and not fault.is_spent and fault.is_from(program, identity)
        ]

    def add(self, fault: InjectedFault) -> InjectedFault:
        """Store a fault under a new ID, and return it. Raises Refusal if there are too many, or else OSError."""
        with self._storage.transaction() as txn:
            now = time.monotonic()
            stored = self._read(txn)
            ended = [each for each in stored if not each.is_in_force(now)]
            if len(stored) - len(ended) >= MAX_IN_FORCE:
                raise Refusal(f"{MAX_IN_FORCE} faults are in force already: end some with `appswitch fault clear`")
            for old in ended[:-MAX_ENDED]:
                txn.delete(_key(old.id), db=self._database)
            fault = fault._replace(id=stored[-1].id + 1 if stored else 1)
            self._put(fault, txn)
            self._announce(txn)
        return fault

    def take(self, candidates: Iterable[InjectedFault]) -> InjectedFault | None:
        """Count a hit of the first candidate that its `rate` selects and that is still active, and return that one."""
        for candidate in candidates:
            if random.random() < candidate.rate and self._count_hit(candidate.id):
                return candidate
        return None

    def count_cuts(self, id_: int, count: int) -> None:
        """Add connections that were cut to a fault's hits, without using up its `first`."""
        with self._storage.transaction() as txn:
            if (fault := self._get(id_, txn)) is not None:
                self._put(fault._replace(also_cut=fault.also_cut + count), txn)

    def end(self, ids: Collection[int] | None, *, is_cleared: bool = True) -> list[InjectedFault]:
        """End these faults, or all in force, and return them. Raises Refusal, changing none, if an ID is unknown."""
        with self._storage.transaction() as txn:
            now = time.monotonic()
            stored = {fault.id: fault for fault in self._read(txn)}
            if unknown := [id_ for id_ in ids or () if id_ not in stored]:
                raise Refusal(f"there is no fault {unknown[0]}: `appswitch fault list` shows those in force")
            if ids is None:
                ids = [fault.id for fault in stored.values() if fault.is_in_force(now)]
            for id_ in ids:
                if stored[id_].is_in_force(now):
                    stored[id_] = stored[id_]._replace(expires_at=now, is_cleared=is_cleared)
                    self._put(stored[id_], txn)
            self._announce(txn)
        return [stored[id_] for id_ in ids]

    def _count_hit(self, id_: int) -> bool:
        with self._storage.transaction() as txn:
            fault = self._get(id_, txn)
            if fault is None or fault.state(time.monotonic()) != ACTIVE:
                return False
            fault = fault._replace(taken=fault.taken + 1)
            self._put(fault, txn)
            if fault.is_spent:
                self._announce(txn)
        return True

    def _announce(self, txn: Any) -> None:
        """Tell all processes that the faults in force have changed, which makes their cached decisions stale."""
        now = time.monotonic()
        until = max((fault.expires_at for fault in self._read(txn) if fault.is_in_force(now)), default=None)
        put_or_delete(txn, self._database, self._until_key, None if until is None else pack(until))
        self._storage.generations.all_changed(txn)

    def _read(self, txn: Any) -> list[InjectedFault]:
        return [_decode(value) for _, value in with_prefix(txn, self._database, _PREFIX)]

    def _get(self, id_: int, txn: Any) -> InjectedFault | None:
        value = txn.get(_key(id_), db=self._database)
        return None if value is None else _decode(value)

    def _put(self, fault: InjectedFault, txn: Any) -> None:
        txn.put(_key(fault.id), pack(fault), db=self._database)


def _key(id_: int) -> bytes:
    return _PREFIX + id_.to_bytes(8)


def _decode(value: bytes) -> InjectedFault:
    id_, client, to, *others = msgpack.unpackb(value, use_list=False)
    return InjectedFault(id_, client, FaultTarget(*to), *others)
