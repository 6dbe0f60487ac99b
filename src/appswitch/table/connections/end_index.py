"""Finds which worker has the record of a connected socket, and in which slot of its file.

All workers share a mapped hash table without chains. Cookies (SO_COOKIE) mostly increase, and an entry keeps the
highest one that has hashed to it. So one read finds a recent end, or shows that there is none. Only for an older socket
are the workers' files read, and the result serves all sockets of that time.
native/core/worker/ends.c also writes entries.
"""

import mmap
import os
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from appswitch.linux.storage import reserve

#: An entry is (cookie // ENTRIES + 1) << 32 | location, and a location is worker << _SLOT_BITS | slot.
ENTRIES, _SLOT_BITS = 1 << 14, 26
SIZE = 8 * ENTRIES
FILE_NAME = "index-of-ends"
_PREFIX = "ends-"


class EndIndex:
    """One worker's handle on the index of the files in `directory`, whose records start with their cookies."""

    def __init__(self, directory: str, worker: int, record_size: int) -> None:
        self._directory, self._record_size = directory, record_size
        self.first_location: Final = worker << _SLOT_BITS
        reserve(f"{directory}/{FILE_NAME}", SIZE)
        with open(f"{directory}/{FILE_NAME}", "r+b") as file:
            self.words: Final = memoryview(mmap.mmap(file.fileno(), SIZE)).cast("Q")
        #: The locations by cookie when the files were last read.
        self._scanned: dict[int, int] = {}

    def add(self, cookie: int, slot: int) -> None:
        """Record that this worker has the end in this slot."""
        lap, position = divmod(cookie, ENTRIES)
        if self.words[position] >> 32 <= lap + 1:
            self.words[position] = (lap + 1) << 32 | self.first_location | slot

    def candidates(self, cookie: int) -> Iterator[tuple[str, int]]:
        """Yield the file and offset of each record that may be this socket's. Later ones cost more to find."""
        lap, position = divmod(cookie, ENTRIES)
        latest_lap, location = divmod(self.words[position], 1 << 32)
        if latest_lap == lap + 1:
            yield self._place(location)
        if cookie in self._scanned:
            yield self._place(self._scanned[cookie])
        if latest_lap > lap + 1:
            self._scanned = self._scan()
            if cookie in self._scanned:
                yield self._place(self._scanned[cookie])

    def _place(self, location: int) -> tuple[str, int]:
        worker, slot = divmod(location, 1 << _SLOT_BITS)
        return f"{self._directory}/{_PREFIX}{worker}", slot * self._record_size

    def _scan(self) -> dict[int, int]:
        locations: dict[int, int] = {}
        for name in os.listdir(self._directory):
            if name.startswith(_PREFIX):
                with suppress(FileNotFoundError), open(f"{self._directory}/{name}", "rb") as file:
                    cookies = memoryview(file.read()).cast("Q")[:: self._record_size // 8]
                    first = int(name.removeprefix(_PREFIX)) << _SLOT_BITS
                    locations.update(zip(cookies, range(first, first + len(cookies)), strict=True))
        return locations
