"""Records: small values, stored by kind and key, that a host replicates to all members. They vanish with their host.

A value is anything that MessagePack can encode. Readers must validate it, since another host's may be malformed.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

from appswitch.table import changes
from appswitch.table.codec import host_id, pack, unpack
from appswitch.table.writing import TableWriter

#: The maximum sizes in bytes of a key and of a packed value.
MAX_KEY_SIZE, MAX_VALUE_SIZE = 200, 65_000
#: A kind of record, which says that the switch is going down while programs run, and the next one will adopt them.
STANDBY = "standby"
_KIND = re.compile(r"[a-z_-]{1,32}")

RecordName = tuple[str, str]
"""A record's kind and key."""


class HostRecord(NamedTuple):
    """One record. `host` is its author, or "" for this host."""

    host: str
    key: str
    value: Any


def is_valid_name(kind: str, key: str) -> bool:
    return bool(_KIND.fullmatch(kind)) and len(key.encode()) <= MAX_KEY_SIZE


class Records:
    """The records database of the `Table` in `directory`. `notify_router` is called after a local record changes."""

    def __init__(
        self, env: Any, directory: str, writer: TableWriter, notify_router: Callable[[], None], *, create: bool
    ) -> None:
        self._env, self._directory, self._writer, self._notify_router = env, directory, writer, notify_router
        self.database = env.open_db(b"records", create=create)
        #: Callbacks by kind, called once with each transaction that changes records of that kind.
        self.in_transaction: dict[str, Callable[[Any], None]] = {}
        #: Callbacks by kind, called for each changed record with its host, key, old and new value, and the transaction.
        self.on_change: dict[str, Callable[[str, str, Any, Any, Any], None]] = {}

    def put(self, kind: str, key: str, value: Any) -> None:
        """Write a local record; None deletes it. Raises ValueError if too large, or OSError if the disk is full."""
        packed = None if value is None else pack(value)
        if not is_valid_name(kind, key) or len(packed or b"") > MAX_VALUE_SIZE:
            raise ValueError(f"no record can be of kind {kind!r} with such a key and value")
        if self.apply("", {(kind, key): packed}):
            self._notify_router()

    def get(self, kind: str, key: str, host: str = "") -> Any:
        with self._env.begin() as txn:
            return _value(txn.get(_key(kind, key, host), db=self.database))

    def has(self, kind: str, key: str, host: str, txn: Any) -> bool:
        return txn.get(_key(kind, key, host), db=self.database) is not None

    def of_kind(self, kind: str) -> list[HostRecord]:
        """Return the records of one kind from all hosts, this host's first."""
        return [HostRecord(host, key, unpack(value)) for host, _, key, value in self._with_prefix(f"{kind}/".encode())]

    def watch(self, kind: str) -> changes.Watcher:
        return changes.Watcher(self._directory, kind)

    # for the router

    def of_host(self, host: str) -> dict[RecordName, bytes]:
        """Return the packed values of all records of one host."""
        wanted = host_id(host)
        with self._env.begin() as txn:
            keys = txn.cursor(self.database).iternext(values=False)
            stored = [
                unpack(txn.get(key, db=self.database)) for key in keys if key.partition(b"/")[2].startswith(wanted)
            ]
        return {(kind, key): value for _, kind, key, value in stored}

    def hosts(self) -> set[str]:
        return {host for host, *_ in self._with_prefix(b"")}

    def apply(self, host: str, values: Mapping[RecordName, bytes | None]) -> bool:
        """Write a host's packed values; None deletes one. Return whether anything changed."""
        changed = set()
        with self._writer.transaction() as txn:
            for (kind, key), value in values.items():
                db_key, stored = _key(kind, key, host), None if value is None else pack([host, kind, key, value])
                if (before := txn.get(db_key, db=self.database)) == stored:
                    continue
                changed.add(kind)
                if kind in self.on_change:
                    self.on_change[kind](host, key, _value(before), _value(stored), txn)
                if stored is None:
                    txn.delete(db_key, db=self.database)
                else:
                    txn.put(db_key, stored, db=self.database)
            for kind in changed & self.in_transaction.keys():
                self.in_transaction[kind](txn)
        for kind in changed:
            changes.wake(self._directory, kind)
        return bool(changed)

    def _with_prefix(self, prefix: bytes) -> Iterator[tuple[str, str, str, bytes]]:
        with self._env.begin() as txn:
            cursor = txn.cursor(self.database)
            if cursor.set_range(prefix):
                for key, stored in cursor:
                    if not key.startswith(prefix):
                        return
                    yield unpack(stored)


def _value(stored: bytes | None) -> Any:
    return None if stored is None else unpack(unpack(stored)[-1])


def _key(kind: str, key: str, host: str) -> bytes:
    return f"{kind}/".encode() + host_id(host) + key.encode()
