"""Records when each virtual IP's services or claims last changed, so that cached decisions survive unrelated writes.

A *generation* is the ID of the LMDB transaction that made the change.
"""

from typing import Any
from zlib import crc32

#: Virtual IPs are hashed into this many buckets. The database stays small, and few changes affect another address.
BUCKETS = 4096
_ALL = b"all"


class Generations:
    def __init__(self, database: Any) -> None:
        self.database = database
        #: Set by every change. The table clears it after waking the watchers.
        self.is_dirty = False
        #: Like `is_dirty`, for changes that affect every virtual IP.
        self.is_all_dirty = False

    def of(self, vip: bytes, txn: Any) -> int:
        """Return the last generation that may have affected this virtual IP, or 0 if there was none."""
        return max(int.from_bytes(txn.get(_bucket_key(vip), b"", db=self.database), "big"), self.of_all(txn))

    def of_all(self, txn: Any) -> int:
        """Return the last generation that affected every virtual IP."""
        return int.from_bytes(txn.get(_ALL, b"", db=self.database), "big")

    def all_changed(self, txn: Any) -> None:
        """Record that this transaction affects every virtual IP, as a change of the policy or its inputs does."""
        self.is_dirty = self.is_all_dirty = True
        txn.put(_ALL, int(txn.id()).to_bytes(8, "big"), db=self.database)

    def changed(self, vip: bytes, txn: Any) -> None:
        self.is_dirty = True
        txn.put(_bucket_key(vip), int(txn.id()).to_bytes(8, "big"), db=self.database)


def _bucket_key(vip: bytes) -> bytes:
    return (crc32(vip) % BUCKETS).to_bytes(2, "big")
