"""Indexes the replicated records of one kind (`records.py`) by the addresses that they contain."""

from collections.abc import Callable, Iterable
from itertools import islice
from typing import Any

from appswitch.table.cluster.records import Records
from appswitch.table.codec import host_id, pack, unpack
from appswitch.table.storage import TableStorage, with_prefix

#: The kinds of the records that have an `InstanceAddresses` and a `RealAddresses`.
INSTANCE = "instance"
HOST_ADDRESSES = "host-addresses"


class RecordIndex[T]:
    """One index. All share a database, in which the one byte `name` precedes its keys.

    `parse` turns a record's host and value into an item, or None. `addresses_of` returns where that is indexed.
    """

    def __init__(
        self,
        storage: TableStorage,
        records: Records,
        kind: str,
        name: bytes,
        parse: Callable[[str, object], T | None],
        addresses_of: Callable[[T], Iterable[bytes]],
    ) -> None:
        self._storage = storage
        self._records = records
        self._kind = kind
        self._parse = parse
        self._addresses_of = addresses_of
        self._name = name
        self._database = storage.open(b"record indexes")
        #: Called with an item that is deleted or replaced, and the transaction.
        self.on_removed: Callable[[T, Any], None] = lambda item, txn: None
        records.on_change[kind].append(self._on_record_changed)

    def get(self, key: str, host: str = "") -> T | None:
        return self._parse(host, self._records.get(self._kind, key, host))

    def at(self, address: bytes, limit: int | None = None) -> list[T]:
        """Return the items that have this address, this host's first."""
        with self._storage.begin() as txn:
            stored = islice(with_prefix(txn, self._database, self._name + address), limit)
            items = [self._parse(*unpack(value)) for _, value in stored]
        return [item for item in items if item is not None]

    def all(self) -> list[T]:
        """Return the items of all hosts."""
        items = (self._parse(host, value) for host, _, value in self._records.of_kind(self._kind))
        return [item for item in items if item is not None]

    def _on_record_changed(self, host: str, key: str, before: object, after: object, txn: Any) -> None:
        suffix = host_id(host) + key.encode()
        if (old := self._parse(host, before)) is not None:
            self.on_removed(old, txn)
            for address in self._addresses_of(old):
                txn.delete(self._name + address + suffix, db=self._database)
                self._storage.generations.changed(address, txn)
        if (new := self._parse(host, after)) is not None:
            for address in self._addresses_of(new):
                txn.put(self._name + address + suffix, pack([host, after]), db=self._database)
                self._storage.generations.changed(address, txn)
