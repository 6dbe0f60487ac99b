"""Stores the *marks* that say why this host's instances are not up, such as a drain or a failed check (model.marks).

The `state` of each row is derived from the marks in the same transaction, so writers of rows need not know them.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Any

from appswitch.model.marks import CHECK, DRAIN, HOST, Mark, most_severe
from appswitch.model.service import Service
from appswitch.model.telemetry.event import Event, of_service
from appswitch.table import changes
from appswitch.table.codec import encode_service, pack, read_service, unpack
from appswitch.table.storage import TableStorage, put_or_delete
from appswitch.table.telemetry import events


class Marks:
    """The marks database. `services` is the database of rows, which describe instances.

    `keys_of` returns the keys of a program's rows, or of all local rows for None.
    """

    def __init__(
        self,
        storage: TableStorage,
        services: Any,
        keys_of: Callable[[int | None, Any], list[bytes]],
        notify_router: Callable[[Sequence[bytes]], None],
    ) -> None:
        self._storage, self._services, self._keys_of, self._notify_router = storage, services, keys_of, notify_router
        self._marks = storage.open(b"marks")

    def of(self, program: int) -> dict[str, Mark]:
        """Return a program's marks by cause."""
        with self._storage.begin() as txn:
            return self._read(program, txn)

    def reason(self, row: Service) -> str | None:
        """Return the reason for a row's state, or None if there is none or the row is another host's."""
        return None if row.remote else most_severe(self.of(HOST), self.of(row.program), row.instance).detail or None

    def put(self, programs: Iterable[int], cause: str, mark: Mark | None) -> None:
        """Set or, for None, remove the programs' mark. Raises OSError, changing nothing, if the disk is full."""
        changed: dict[bytes, list[Event]] = {}
        with self._storage.transaction() as txn:
            for program in programs:
                marks = {key: value for key, value in {**self._read(program, txn), cause: mark}.items() if value}
                put_or_delete(txn, self._marks, _key(program), pack(marks) if marks else None)
                keys = self._keys_of(None if program == HOST else program, txn)
                changed |= {key: row_events for key in keys if (row_events := self._update_row(key, txn))}
        if changed:
            self._notify_router(list(changed))
            events.add(self._storage.path, [event for row_events in changed.values() for event in row_events])
            if cause == DRAIN:
                changes.wake(self._storage.path, DRAIN)
        if cause == CHECK:
            changes.wake(self._storage.path, CHECK)

    def applied(self, row: Service, txn: Any) -> Service:
        """Return a local row with the state that its marks give it."""
        state = self._most_severe(row, txn).state
        return row if state == row.state else replace(row, state=state)

    def forget(self, program: int, txn: Any) -> None:
        txn.delete(_key(program), db=self._marks)

    def _update_row(self, key: bytes, txn: Any) -> list[Event]:
        """Update the state of the row at `key`, and return the resulting events."""
        before = read_service(txn.get(key, db=self._services))
        row = self.applied(before, txn)
        if row is not before:
            txn.put(key, encode_service(row), db=self._services)
            self._storage.generations.changed(row.vip, txn)
        return of_service(before, row, self._most_severe(row, txn).detail)

    def _most_severe(self, row: Service, txn: Any) -> Mark:
        return most_severe(self._read(HOST, txn), self._read(row.program, txn), row.instance)

    def _read(self, program: int, txn: Any) -> dict[str, Mark]:
        value = txn.get(_key(program), db=self._marks)
        return {} if value is None else {cause: Mark(*mark) for cause, mark in unpack(value).items()}


def _key(program: int) -> bytes:
    return program.to_bytes(8)
