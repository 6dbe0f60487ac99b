"""Stores *grants*: which program got which outside address for which name from the host's resolvers.

An allow list or a policy names domains, but a connect() has only an address. A grant links the two. For example,
program 7 runs with `--egress-allow api.example.com:443`.

1. It looks up `api.example.com`. The list has that name, so the relay asks the host's resolvers, and gets 203.0.113.5.
2. The relay stores the grant (7, 203.0.113.5, api.example.com), and only then delivers the answer
   (`relay/dns/grants.py`). So the grant exists however quickly the program connects.
3. The program connects to 203.0.113.5:443. Its worker reads the names of that address with `Grants.at`, and the list
   allows one of them at that port (`model/routing/granting.py`).
4. The worker caches this decision with a stamp of the address. The next connect only compares the stamp, and notes the
   time of the grant's use.
5. The program connects to 203.0.113.6:443, which it has not resolved. No grant gives that address a name, so the
   connect is denied. So is a connect to 203.0.113.5 by another program that has the same list but has not resolved it.

A grant does not end with the answer's TTL, because programs keep answers for longer. It ends with its program, or when
it is the least recently used at a limit. Its removal changes the stamp, so the worker then decides again.

Grants have an LMDB environment of their own, because a write to the service table makes every cache check its entries.
A key is the program's number, the address and the name. Its value is the number of a *slot* in a shared file, which
holds the time of the grant's last use. That file also has *stamps*: counters by which a cache sees that the names of a
program's address have changed. Only the relay adds and removes grants (`grant_writer.py`), once the supervisor has
restored those of adopted programs.
"""

import mmap
import os
import time
from collections.abc import Iterator
from typing import Any, NamedTuple
from zlib import crc32

import lmdb

from appswitch.linux import libc
from appswitch.linux.storage import reserve
from appswitch.table.storage import translate_error, with_prefix

#: The maximum number of grants of all programs.
SLOTS = 65_536
#: Addresses are hashed into this many buckets. Each has a stamp for all changes, followed by one for removals.
_BUCKETS = 8192
_FILE = "grants-1"  # the number is the format version
_MAP_SIZE, _LOCK_FILE_SIZE = 256 << 20, 40 << 10
PROGRAM_SIZE, PREFIX_SIZE = 8, 24
#: All grants' keys begin with GRANTS, as no program's number is that large. EVICTED precedes a program's prefix.
GRANTS, EVICTED = b"\0", b"e"


class Stamp(NamedTuple):
    """The position of a stamp, and the value that it had."""

    position: int
    value: int


class Granted(NamedTuple):
    """The slots of an address's grants by name, the most recently used first, and its stamps before they were read."""

    slots: dict[str, int]
    changes: Stamp
    removals: Stamp


class Grants:
    """One process's handle. It creates the files in `directory` if they are missing. Raises OSError if that fails."""

    def __init__(self, directory: str) -> None:
        path, size = f"{directory}/{_FILE}", 8 * (SLOTS + 2 * _BUCKETS)
        with libc.closing_fd(os.open(f"{path}-use", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)) as fd:
            reserve(fd, size)
            memory = memoryview(mmap.mmap(fd, size)).cast("Q")
        self.used_at, self.stamps = memory[:SLOTS], memory[SLOTS:]
        reserve(f"{path}-lock", _LOCK_FILE_SIZE)
        try:
            self.env = lmdb.open(
                path, _MAP_SIZE, subdir=False, max_readers=512, sync=False, metasync=False, readahead=False, mode=0o600
            )
        except lmdb.Error as error:
            raise translate_error(error) from None

    def close(self) -> None:
        self.env.close()

    def at(self, program: int, address: bytes) -> Granted:
        """Return a program's grants for an address."""
        prefix = program_prefix(program) + address
        position = stamp_position(prefix)
        changes, removals = (Stamp(each, self.stamps[each]) for each in (position, position + 1))
        with self.env.begin() as txn:
            grants = self.by_last_use(txn, prefix)
        return Granted({key[PREFIX_SIZE:].decode(): slot for key, slot in reversed(grants)}, changes, removals)

    def all(self) -> list[tuple[int, bytes, str]]:
        """Return the program, address and name of each grant, the least recently used first."""
        with self.env.begin() as txn:
            return [
                (int.from_bytes(key[:PROGRAM_SIZE]), key[PROGRAM_SIZE:PREFIX_SIZE], key[PREFIX_SIZE:].decode())
                for key, _ in self.by_last_use(txn, GRANTS)
            ]

    def has_evicted(self, program: int) -> bool:
        """Return whether the program has lost any grant."""
        with self.env.begin() as txn:
            return txn.get(EVICTED + program_prefix(program)) is not None

    def by_last_use(self, txn: Any, prefix: bytes) -> list[tuple[bytes, int]]:
        """Return the keys with this prefix and their slots, the least recently used first."""
        return sorted(entries(txn, prefix), key=lambda entry: self.used_at[entry[1]])

    def use(self, slot: int) -> None:
        self.used_at[slot] = time.monotonic_ns()


def entries(txn: Any, prefix: bytes) -> Iterator[tuple[bytes, int]]:
    """Yield the keys with this prefix, and their slots."""
    return ((key, int.from_bytes(value)) for key, value in with_prefix(txn, None, prefix))


def program_prefix(program: int) -> bytes:
    return program.to_bytes(PROGRAM_SIZE)


def stamp_position(key: bytes) -> int:
    """Return the position of the first stamp for the program and address with which `key` begins."""
    return 2 * (crc32(key[:PREFIX_SIZE]) % _BUCKETS)


def exist(directory: str) -> bool:
    return os.path.exists(f"{directory}/{_FILE}")
