"""Adds and removes grants (`grants.py`), and keeps their number within limits by evicting the least recently used.

Beyond `MAX_PER_ADDRESS` names of one program for one address, the least recently used are forgotten (`grants_evicted`).
"""

from array import array
from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import lmdb

from appswitch.table.outside.grants import (
    EVICTED,
    GRANTS,
    PREFIX_SIZE,
    PROGRAM_SIZE,
    SLOTS,
    Grants,
    entries,
    program_prefix,
    stamp_position,
)
from appswitch.table.storage import translate_error
from appswitch.util.limits.bounded_dict import BoundedDict

#: The maximum number of grants of one program, and of one address of a program. Beyond either, the least recently used
#: are forgotten (`grants_evicted`).
MAX_PER_PROGRAM, MAX_PER_ADDRESS = 8192, 1024
#: An eviction removes one in this many grants, so that their sorting is rare.
_EVICTED_SHARE = 32
_MAX_COUNTED = 64


class GrantWriter:
    """The only writer. Its methods raise OSError, and change nothing, if the disk is full."""

    def __init__(self, grants: Grants, on_evicted: Callable[[int], None] = lambda count: None) -> None:
        self._on_evicted = on_evicted
        self._grants = grants
        self._load()
        for position in range(len(grants.stamps)):  # the previous writer may have died between a write and its stamp
            grants.stamps[position] += 1

    def _load(self) -> None:
        #: The number of grants by the prefix of their program.
        self._counts: Counter[bytes] = Counter()
        #: How many more grants certainly fit, by the prefix of a recently counted address.
        self._room = BoundedDict[bytes, int](_MAX_COUNTED)
        is_taken = bytearray(SLOTS)
        with self._grants.env.begin() as txn:
            for key, slot in entries(txn, GRANTS):
                self._counts[key[:PROGRAM_SIZE]] += 1
                is_taken[slot] = True
        self._free = array("I", (slot for slot in reversed(range(SLOTS)) if not is_taken[slot]))
        #: The positions of the stamps that the open transaction affects.
        self._changed: set[int] = set()

    def add(self, program: int, name: str, addresses: Iterable[bytes]) -> None:
        """Grant a name's addresses to a program. Those that it already has count as used."""
        keys = [program_prefix(program) + address + name.encode() for address in set(addresses)]
        with self._grants.env.begin() as txn:
            values = [txn.get(key) for key in keys]
        for value in filter(None, values):
            self._grants.use(int.from_bytes(value))
        if not all(values):
            with self._transaction() as txn:
                for key in keys:
                    if txn.get(key) is None:
                        self._insert(txn, key)

    def restore(self, grants: Iterable[tuple[int, bytes, str]], evicted: Iterable[int]) -> None:
        """Add what `Grants.all` returned in a previous switch. The programs in `evicted` have lost other grants."""
        with self._transaction() as txn:
            for program, address, name in grants:
                self._insert(txn, program_prefix(program) + address + name.encode())
            for program in evicted:
                txn.put(EVICTED + program_prefix(program), b"")

    def _insert(self, txn: Any, key: bytes) -> None:
        program, address = key[:PROGRAM_SIZE], key[:PREFIX_SIZE]
        if self._counts[program] >= MAX_PER_ADDRESS and self._room.get(address, 0) <= 0:
            self._make_room_at(txn, address)
        if self._counts[program] >= MAX_PER_PROGRAM:
            self._evict(txn, self._grants.by_last_use(txn, program))
        elif not self._free:
            [(largest, _)] = self._counts.most_common(1)
            self._evict(txn, self._grants.by_last_use(txn, largest))
        slot = self._free.pop()
        self._grants.use(slot)
        txn.put(key, slot.to_bytes(4))
        self._counts[program] += 1
        if address in self._room:
            self._room[address] -= 1
        self._changed.add(stamp_position(key))

    def _make_room_at(self, txn: Any, address: bytes) -> None:
        """Evict names of an address if it is full, and note how many more fit, so that they need no count."""
        grants = self._grants.by_last_use(txn, address)
        evicted = self._evict(txn, grants) if len(grants) >= MAX_PER_ADDRESS else 0
        self._room[address] = MAX_PER_ADDRESS - len(grants) + evicted

    def _evict(self, txn: Any, grants: Sequence[tuple[bytes, int]]) -> int:
        """Remove the first of these grants, which belong to one program. Return how many those are."""
        count = len(grants) // _EVICTED_SHARE or 1
        self._remove(txn, grants[:count])
        self._on_evicted(count)
        key, _ = grants[0]
        txn.put(EVICTED + key[:PROGRAM_SIZE], b"")
        return count

    def _remove(self, txn: Any, grants: Sequence[tuple[bytes, int]]) -> None:
        for key, slot in grants:
            txn.delete(key)
            self._free.append(slot)
            self._counts[key[:PROGRAM_SIZE]] -= 1
            self._changed.update((position := stamp_position(key), position + 1))
        self._counts = +self._counts
        self._grants.env.reader_check()  # a reader that was killed would keep the freed pages from being reused

    def forget(self, program: int) -> None:
        """Remove all grants of a program."""
        if (prefix := program_prefix(program)) in self._counts:
            with self._transaction() as txn:
                self._remove(txn, list(entries(txn, prefix)))
                txn.delete(EVICTED + prefix)

    def keep_only(self, programs: Container[int]) -> None:
        for program in [number for number in map(int.from_bytes, self._counts) if number not in programs]:
            self.forget(program)

    @contextmanager
    def _transaction(self) -> Iterator[Any]:
        try:
            with self._grants.env.begin(write=True) as txn:
                yield txn
        except lmdb.Error as error:
            self._load()
            raise translate_error(error) from None
        while self._changed:
            self._grants.stamps[self._changed.pop()] += 1
