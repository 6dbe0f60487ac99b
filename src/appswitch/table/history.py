"""A ring buffer of one writer's recent records, in a mapped file. Readers take no lock, and detect overwritten data.

    head          four words: records written, bytes of descriptions written, a random ID, and one unused
    records       two words each: the time (linux.clock), and a description's position << VALUE_BITS | a value
    descriptions  a second ring of two-byte lengths, each followed by MessagePack; many records share one

Words have 64 bits. Flows, events and DNS names use such rings. native/flows.c also writes records.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Sequence
from typing import Any, NamedTuple

from appswitch.table.codec import pack, unpack

VALUE_BITS = 28
VALUE_MOST = (1 << VALUE_BITS) - 1
_POSITIONS = 1 << 64 - VALUE_BITS
_COUNT, _WRITTEN, _ID, _FIRST = range(4)
_HEAD = struct.Struct("=4Q")
_RECORD = struct.Struct("=2Q")
#: Strings in a description are truncated to this many characters.
_TEXT = 500


class Layout(NamedTuple):
    """A ring's offset in its file, its capacity in records, and its capacity in bytes of descriptions."""

    start: int
    records: int
    descriptions: int

    @property
    def descriptions_start(self) -> int:
        return self.start + 8 * _FIRST + _RECORD.size * self.records

    @property
    def end(self) -> int:
        return self.descriptions_start + self.descriptions


class Writer:
    """Appends to a ring, continuing where the previous writer of that memory stopped."""

    __slots__ = ("_descriptions", "_records", "words")

    def __init__(self, memory: memoryview, layout: Layout) -> None:
        self.words = memory[layout.start : layout.descriptions_start].cast("Q")
        self._descriptions, self._records = memory[layout.descriptions_start : layout.end], layout.records
        self.words[_ID] = self.words[_ID] or int.from_bytes(os.urandom(4)) | 1

    @property
    def generation(self) -> int:
        """A number that changes when half of the descriptions' space is rewritten. Older references must not be
        reused.
        """
        return self.words[_WRITTEN] // (len(self._descriptions) // 2)

    def describe(self, fields: Sequence[object]) -> int:
        """Store a description, and return the reference that records use for it."""
        data = pack([_storable(field) if isinstance(field, str) else field for field in fields])
        data = len(data).to_bytes(2) + data
        room, position = len(self._descriptions), self.words[_WRITTEN]
        if position % room + len(data) > room:
            position += -position % room
        self.words[_WRITTEN] = position + len(data)  # first, so readers distrust what is overwritten
        self._descriptions[position % room : position % room + len(data)] = data
        return position % _POSITIONS << VALUE_BITS

    def add(self, moment: int, reference_and_value: int) -> None:
        words = self.words
        count = words[_COUNT]
        at = _FIRST + count % self._records * 2
        words[at] = moment
        words[at + 1] = reference_and_value
        words[_COUNT] = count + 1


def _storable(text: str) -> str:
    return text[:_TEXT].encode(errors="replace").decode()


class Reading(NamedTuple):
    """The result of reading the ring `id`, to which `written` records have been added in all.

    `records` has (time, key in `descriptions`, value), oldest first. `lost` counts requested ones that were
    overwritten.
    """

    id: str
    written: int
    records: list[tuple[int, int, int]]
    descriptions: dict[int, Any]
    lost: int


def read(fd: int, layout: Layout, seen: dict[str, int]) -> Reading:
    """Return the records that the reader has not seen. `seen` maps ring IDs to the number of records already read."""
    count, _, number, _ = _HEAD.unpack(os.pread(fd, _HEAD.size, layout.start))
    name = f"{number:x}"
    wanted = min(count, max(0, seen.get(name, 0)))
    if wanted == count:
        return Reading(name, count, [], {}, 0)
    data = os.pread(fd, layout.end - layout.start, layout.start)
    count_now, written, *_ = _HEAD.unpack(os.pread(fd, _HEAD.size, layout.start))
    records, descriptions = [], {}
    # The oldest slot may be half overwritten.
    for index in reversed(range(max(wanted, count_now + 1 - layout.records), count)):
        moment, word = _RECORD.unpack_from(data, 8 * _FIRST + index % layout.records * _RECORD.size)
        position = word >> VALUE_BITS
        if position not in descriptions:
            behind = (written - position) % _POSITIONS
            if behind > layout.descriptions:
                break
            at = layout.descriptions_start - layout.start + (written - behind) % layout.descriptions + 2
            descriptions[position] = unpack(data[at : at + int.from_bytes(data[at - 2 : at])])
        records.append((moment, position, word & VALUE_MOST))
    return Reading(name, count, records[::-1], descriptions, count - wanted - len(records))
