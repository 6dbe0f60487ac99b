"""Stores the recent policy denials for `appswitch denials`. A repeated denial updates one record, which moves last."""

import hashlib
import time
from contextlib import suppress
from typing import Any

from appswitch.model.identity import Tags
from appswitch.table.codec import pack, unpack
from appswitch.table.storage import TableStorage

#: Beyond this number, the oldest denial is dropped.
MAX_DENIALS = 1000
_IDENTIFYING_FIELDS = "client", "program", "tags", "service", "destination", "port", "rule"


class Denials:
    def __init__(self, storage: TableStorage) -> None:
        self._storage = storage
        #: The records by sequence number, and each one's sequence number by the digest of its identifying fields.
        self.database, self._keys = storage.open(b"denials"), storage.open(b"denial-keys")

    def add(
        self,
        *,
        client: str,
        program: int,
        tags: Tags,
        service: str,
        destination: str,
        port: int,
        rule: str,
        name: str = "",
    ) -> None:
        """Record a denial. `name` is an outside destination's DNS name. It is dropped if the disk is full."""
        values = client, program, [f"{key}={value}" for key, value in tags], service, destination, port, rule
        record: dict[str, Any] = dict(zip(_IDENTIFYING_FIELDS, values, strict=True), time=time.time())
        record |= {"name": name} if name else {}
        digest = _digest(record)
        with suppress(OSError), self._storage.transaction() as txn:
            cursor = txn.cursor(self.database)
            last_number = int.from_bytes(cursor.key()) if cursor.last() else 0
            key = (last_number + 1).to_bytes(8)
            previous_key = txn.replace(digest, key, db=self._keys)
            if stored := previous_key and txn.pop(previous_key, db=self.database):
                before = _decode(stored)
                record |= {"count": before["count"] + 1, "first": before["first"]}
            txn.put(key, pack(record), db=self.database)
            if txn.stat(self.database)["entries"] > MAX_DENIALS and cursor.first():
                txn.delete(_digest(unpack(cursor.value())), db=self._keys)
                cursor.delete()

    def all(self) -> list[dict[str, Any]]:
        """Return all denials, oldest first."""
        with self._storage.begin() as txn:
            return [_decode(value) for _, value in txn.cursor(self.database)]


def _decode(stored: bytes) -> dict[str, Any]:
    record = unpack(stored)
    return {"count": 1, "first": record["time"], **record}


def _digest(record: dict[str, Any]) -> bytes:
    values = [record[key] for key in (*_IDENTIFYING_FIELDS, "name") if key in record]
    return hashlib.blake2b(pack(values), digest_size=16).digest()
