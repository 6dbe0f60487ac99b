"""When each virtual IP's services or claims last changed, so that what was decided of one outlives others' changes."""

from __future__ import annotations

from typing import Any
from zlib import crc32

#: Virtual IPs share so many places: the record stays small, and a change seldom speaks for another's address.
PLACES = 4096
_ALL = b"all"


class Generations:
    """On the environment of a `Table`."""

    def __init__(self, env: Any, *, make: bool) -> None:
        self._places = env.open_db(b"generations", create=make)
        self.database = self._places
        #: Set by each change, for the table to clear when it has woken the watchers.
        self.is_dirty = False
        #: The same, for changes that concern every virtual IP.
        self.is_all_dirty = False

    def of(self, vip: bytes, txn: Any) -> int:
        """The number of a write since which nothing under this virtual IP has changed; 0 when nothing ever did."""
        return max(int.from_bytes(txn.get(_place(vip), b"", db=self._places), "big"), self.of_all(txn))

    def of_all(self, txn: Any) -> int:
        """The number of the last write that concerned every virtual IP."""
        return int.from_bytes(txn.get(_ALL, b"", db=self._places), "big")

    def all_changed(self, txn: Any) -> None:
        """This write changes the policy, or something that it asks about."""
        self.is_dirty = self.is_all_dirty = True
        txn.put(_ALL, int(txn.id()).to_bytes(8, "big"), db=self._places)

    def changed(self, vip: bytes, txn: Any) -> None:
        """This write changes something under the virtual IP."""
        self.is_dirty = True
        txn.put(_place(vip), int(txn.id()).to_bytes(8, "big"), db=self._places)


def _place(vip: bytes) -> bytes:
    return (crc32(vip) % PLACES).to_bytes(2, "big")
