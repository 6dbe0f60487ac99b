"""Stores the emulated socket options of a worker's connections, so that its successor reports the same values.

A program sets the same few options on every connection. So each distinct set of values is stored once, under a number,
and a connection's record has only that number.
"""

import random
from collections.abc import Callable, Iterable
from typing import Final

import msgpack

from appswitch.linux.record_log import RecordLog, read_records

#: Values of socket options, by level and name.
Options = dict[tuple[int, int], bytes]
#: The items of such a dictionary.
OptionItems = tuple[tuple[tuple[int, int], bytes], ...]

#: Unused sets are removed when there are this many more than were in use the last time.
_SLACK = 1024


def read_sets(path: str) -> dict[int, OptionItems]:
    """Return the sets in the file at `path`, by number."""
    return dict(msgpack.unpackb(record, use_list=False) for record in read_records(path))


class OptionSets:
    """The sets of one worker. `in_use` returns the numbers that its connections have."""

    def __init__(self, path: str, in_use: Callable[[], Iterable[int]]) -> None:
        self.by_number, self._in_use = read_sets(path), in_use
        self.numbers: Final = {items: number for number, items in self.by_number.items()}  # the C extension reads it
        self._log = RecordLog(path, lambda: map(msgpack.packb, self.by_number.items()))
        self._limit = _SLACK

    def number_of(self, options: Options) -> int:
        """Return the 32-bit number of a set, and store the set if it is new. The empty set is 0."""
        if not options:
            return 0
        if (number := self.numbers.get(items := tuple(options.items()))) is None:
            if len(self.by_number) >= self._limit:
                self._remove_unused()
            # A random number is unlikely to be one that a record still has from a file that was lost.
            while not (number := random.getrandbits(32)) or number in self.by_number:
                pass
            self.numbers[items], self.by_number[number] = number, items
            self._log.append(msgpack.packb((number, items)))
        return number

    def _remove_unused(self) -> None:
        for number in self.by_number.keys() - self._in_use():
            self.numbers.pop(self.by_number.pop(number), None)
        self._limit = 2 * len(self.by_number) + _SLACK
