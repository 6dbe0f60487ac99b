"""Records: small values, stored by kind and key, that a host replicates to all members. They vanish with their host.

A value is anything that MessagePack can encode. Readers must validate it, since another host's may be malformed.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from appswitch.table import changes
from appswitch.table.codec import host_id, pack, unpack
from appswitch.table.storage import TableStorage, put_or_delete, with_prefix

#: The maximum sizes in bytes of a key and of a packed value.
MAX_KEY_SIZE, MAX_VALUE_SIZE = 200, 65_000
#: A kind of record, which says that the switch is going down while programs run, and the next one will adopt them.
STANDBY = "standby"
#: A kind of record, which says that the host takes no new connections.
DRAINED = "drained"
#: A kind of record, which says why the host cannot save its membership.
SAVE_ERROR = "save-error"
#: A kind of record, which lists the hosts that were removed from an unencrypted cluster.
FORGOTTEN = "forgotten"
#: A kind of record, which a host has while its switch is being upgraded.
UPGRADING = "upgrading"
_MAX_ERROR_LENGTH = 200
_KIND = re.compile(r"[a-z_-]{1,32}")

#: A record's kind and key.
RecordName = tuple[str, str]
#: A host, and the name and packed value of one of its records. None deletes the record.
RecordChange = tuple[str, RecordName, bytes | None]


class HostRecord(NamedTuple):
    """One record. `host` is its author, or "" for this host."""

    host: str
    key: str
    value: Any


def is_valid_name(kind: str, key: str) -> bool:
    return bool(_KIND.fullmatch(kind)) and len(key.encode()) <= MAX_KEY_SIZE


class Records:
    """The records database. `notify_router` tells the replicating process that a local record has changed."""

    def __init__(self, storage: TableStorage, notify_router: Callable[[], None]) -> None:
        self._storage, self._notify_router = storage, notify_router
        #: Maps kind, host ID and key to [host, kind, key, packed value].
        self.database = storage.open(b"records")
        #: Callbacks by kind, called once with each transaction that changes records of that kind.
        self.in_transaction: dict[str, Callable[[Any], None]] = {}
        #: Callbacks by kind, called for each changed record with its host, key, old and new value, and the transaction.
        self.on_change: defaultdict[str, list[Callable[[str, str, Any, Any, Any], None]]] = defaultdict(list)

    def put(self, kind: str, key: str, value: Any) -> None:
        """Write a local record; None deletes it. Raises ValueError if too large, or OSError if the disk is full."""
        packed = None if value is None else pack(value)
        if not is_valid_name(kind, key) or len(packed or b"") > MAX_VALUE_SIZE:
            raise ValueError(f"no record can be of kind {kind!r} with such a key and value")
        if self.apply("", {(kind, key): packed}):
            self._notify_router()

    def get(self, kind: str, key: str, host: str = "") -> Any:
        with self._storage.begin() as txn:
            return _value(txn.get(_key(kind, key, host), db=self.database))

    def has(self, kind: str, key: str, host: str, txn: Any) -> bool:
        return txn.get(_key(kind, key, host), db=self.database) is not None

    def of_kind(self, kind: str) -> list[HostRecord]:
        """Return the records of one kind from all hosts, this host's first."""
        return [HostRecord(host, key, unpack(value)) for host, _, key, value in self._with_prefix(f"{kind}/".encode())]

    def save_errors(self) -> dict[str, str]:
        """Return why other hosts cannot save their membership, by name."""
        return {host: str(text)[:_MAX_ERROR_LENGTH] for host, _, text in self.of_kind(SAVE_ERROR) if host}

    def watch(self, kind: str) -> changes.Watcher:
        return changes.Watcher(self._storage.path, kind)

    # for the router

    def of_host(self, host: str) -> dict[RecordName, bytes]:
        """Return the packed values of all records of one host."""
        stored = []
        with self._storage.begin() as txn:
            for prefix in self._kind_prefixes(txn):
                stored += [unpack(value) for _, value in with_prefix(txn, self.database, prefix + host_id(host))]
        return {(kind, key): value for _, kind, key, value in stored}

    def _kind_prefixes(self, txn: Any) -> Iterator[bytes]:
        """Yield the start of the keys of each kind, without reading all records."""
        cursor = txn.cursor(self.database)
        has_more = cursor.first()
        while has_more:
            kind = cursor.key().partition(b"/")[0]
            yield kind + b"/"
            has_more = cursor.set_range(kind + b"0")  # the byte after "/"

    def hosts(self) -> set[str]:
        return {host for host, *_ in self._with_prefix(b"")}

    def apply(self, host: str, values: Mapping[RecordName, bytes | None]) -> bool:
        """Write a host's packed values; None deletes one. Return whether anything changed."""
        return bool(self.apply_all([(host, name, value) for name, value in values.items()]))

    def apply_all(self, records: Iterable[RecordChange]) -> set[str]:
        """Write records of any hosts in one transaction, and return the hosts for which anything changed."""
        changed = set()
        hosts = set()
        with self._storage.transaction() as txn:
            for host, (kind, key), value in records:
                db_key, stored = _key(kind, key, host), None if value is None else pack([host, kind, key, value])
                if (before := txn.get(db_key, db=self.database)) == stored:
                    continue
                changed.add(kind)
                hosts.add(host)
                for on_change in self.on_change.get(kind, ()):
                    on_change(host, key, _value(before), _value(stored), txn)
                put_or_delete(txn, self.database, db_key, stored)
            for kind in changed & self.in_transaction.keys():
                self.in_transaction[kind](txn)
        for kind in changed:
            changes.wake(self._storage.path, kind)
        return hosts

    def _with_prefix(self, prefix: bytes) -> list[tuple[str, str, str, bytes]]:
        with self._storage.begin() as txn:
            return [unpack(stored) for _, stored in with_prefix(txn, self.database, prefix)]


def _value(stored: bytes | None) -> Any:
    return None if stored is None else unpack(unpack(stored)[-1])


def _key(kind: str, key: str, host: str) -> bytes:
    return f"{kind}/".encode() + host_id(host) + key.encode()
