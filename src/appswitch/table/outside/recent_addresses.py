"""Stores a bounded set of IPv4 addresses in the service table. When it is full, the oldest are dropped."""

from collections.abc import Iterable
from typing import Any

from appswitch.model.address import MAPPED, is_v4
from appswitch.table.storage import TableStorage

#: The limit of one set. At least the latest half of that is always kept. A forgotten address from outside DNS must be
#: looked up again.
MAX_ADDRESSES = 4096


class RecentAddresses:
    """One set. A key is an address's 4 bytes, and its value is the ID of the transaction that last added it."""

    def __init__(self, storage: TableStorage, name: bytes) -> None:
        self._storage = storage
        self._database = storage.open(name)

    def __contains__(self, address: bytes) -> bool:
        if not is_v4(address):
            return False
        with self._storage.begin() as txn:
            return txn.get(address[len(MAPPED) :], db=self._database) is not None

    def all(self) -> list[bytes]:
        with self._storage.begin() as txn:
            return [MAPPED + key for key in txn.cursor(self._database).iternext(values=False)]

    def add_all(self, addresses: Iterable[bytes]) -> None:
        """Add addresses in a transaction of their own. Raises OSError if the disk is full."""
        with self._storage.transaction() as txn:
            for address in addresses:
                self.add(address, txn)

    def add(self, address: bytes, txn: Any) -> None:
        """Add an address, or make it the latest. IPv6 addresses are ignored."""
        if not is_v4(address):
            return
        if txn.stat(self._database)["entries"] >= MAX_ADDRESSES:
            oldest_first = sorted(txn.cursor(self._database), key=lambda item: item[1])
            for key, _ in oldest_first[: MAX_ADDRESSES // 2]:
                txn.delete(key, db=self._database)
        txn.put(address[len(MAPPED) :], int(txn.id()).to_bytes(8), db=self._database)
        self._storage.generations.changed(address, txn)
