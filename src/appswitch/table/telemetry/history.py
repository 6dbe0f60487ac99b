"""A ring buffer of one writer's recent records, in a mapped file. Readers take no lock, and detect overwritten data.

    head          three words: records written, bytes of descriptions written, and a random ID
    records       two words each: the time (linux.events.clock), and a description's position << VALUE_BITS | a value
    descriptions  a second ring of two-byte lengths, each followed by MessagePack; many records share one

Words have 64 bits. Flows, events and DNS names use such rings. native/core/transports/flows.c also writes records.
"""

import os
import struct
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from appswitch.table.codec import pack, unpack

VALUE_BITS = 28
MAX_VALUE = (1 << VALUE_BITS) - 1
_POSITIONS = 1 << (64 - VALUE_BITS)  # a description's position in a record wraps around at this
_COUNT, _WRITTEN, _ID, _FIRST_RECORD = range(4)  # indexes of words
_HEAD = struct.Struct("=3Q")
_RECORD = struct.Struct("=2Q")
#: Strings in a description are truncated to this many characters.
_MAX_TEXT_LENGTH = 500


class Layout(NamedTuple):
    """A ring's offset in its file, its capacity in records, and its capacity in bytes of descriptions."""

    start: int
    records: int
    descriptions: int

    @property
    def descriptions_start(self) -> int:
        return self.start + 8 * _FIRST_RECORD + _RECORD.size * self.records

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
        """Changes when half of the descriptions' space is rewritten. Older references must then not be reused."""
        return self.words[_WRITTEN] // (len(self._descriptions) // 2)

    def describe(self, fields: Sequence[object]) -> int:
        """Store a description, and return the reference that records use for it."""
        data = pack([_storable(field) if isinstance(field, str) else field for field in fields])
        data = len(data).to_bytes(2) + data
        capacity, position = len(self._descriptions), self.words[_WRITTEN]
        if position % capacity + len(data) > capacity:
            position += -position % capacity  # skip to the ring's start, so that no description is split
        self.words[_WRITTEN] = position + len(data)  # first, so readers distrust what is overwritten
        self._descriptions[position % capacity : position % capacity + len(data)] = data
        return position % _POSITIONS << VALUE_BITS

    def add(self, timestamp: int, reference_and_value: int) -> None:
        words = self.words
        count = words[_COUNT]
        offset = _FIRST_RECORD + count % self._records * 2
        words[offset] = timestamp
        words[offset + 1] = reference_and_value
        words[_COUNT] = count + 1

    def since(self, earliest: int) -> Iterator[tuple[int, int, int]]:
        """Yield the index, the time and the value of each record that is not older than `earliest`, newest first."""
        count = self.words[_COUNT]
        for index in reversed(range(max(0, count - self._records), count)):
            offset = self._offset(index)
            if self.words[offset] < earliest:
                return
            yield index, self.words[offset], self.words[offset + 1] & MAX_VALUE

    def description_of(self, index: int) -> Any:
        """Return the fields of a record's description, or None if they were overwritten."""
        written, capacity = self.words[_WRITTEN], len(self._descriptions)
        distance = (written - (self.words[self._offset(index) + 1] >> VALUE_BITS)) % _POSITIONS
        return None if distance > capacity else _unpack_at(self._descriptions, (written - distance) % capacity)

    def amend(self, index: int, reference: int) -> None:
        """Give a record another description. Readers that have seen the record do not get it again."""
        offset = self._offset(index) + 1
        self.words[offset] = reference | self.words[offset] & MAX_VALUE

    def _offset(self, index: int) -> int:
        return _FIRST_RECORD + index % self._records * 2


def _unpack_at(data: bytes | memoryview, offset: int) -> Any:
    length = int.from_bytes(data[offset : offset + 2])
    return unpack(bytes(data[offset + 2 : offset + 2 + length]))


def _storable(text: str) -> str:
    return text[:_MAX_TEXT_LENGTH].encode(errors="replace").decode()


class Reading(NamedTuple):
    """What was read from the ring `id`, which has had `written` records. `lost` unseen ones were overwritten.

    `records` has (time, key in `descriptions`, value), oldest first. They are plain tuples, as a ring has many.
    """

    id: str
    written: int
    records: list[tuple[int, int, int]]
    descriptions: dict[int, Any]
    lost: int

    def time_of(self, index: int) -> int:
        """Return the time of a record: 0 is the oldest, and -1 the newest."""
        timestamp, _key, _value = self.records[index]
        return timestamp


def read(fd: int, layout: Layout, seen: dict[str, int]) -> Reading:
    """Return the records that the reader has not seen. `seen` maps ring IDs to the number of records already read."""
    count, _, id_number = _HEAD.unpack(os.pread(fd, _HEAD.size, layout.start))
    ring_id = f"{id_number:x}"
    first_unseen = min(count, max(0, seen.get(ring_id, 0)))
    if first_unseen == count:
        return Reading(ring_id, count, [], {}, 0)
    data = os.pread(fd, layout.end - layout.start, layout.start)
    count_now, written, _ = _HEAD.unpack(os.pread(fd, _HEAD.size, layout.start))
    records, descriptions = [], {}
    # The oldest slot may be half overwritten.
    for index in reversed(range(max(first_unseen, count_now + 1 - layout.records), count)):
        timestamp, word = _RECORD.unpack_from(data, 8 * _FIRST_RECORD + index % layout.records * _RECORD.size)
        position = word >> VALUE_BITS
        if position not in descriptions:
            distance = (written - position) % _POSITIONS
            if distance > layout.descriptions:
                break  # its description was overwritten
            offset = layout.descriptions_start - layout.start + (written - distance) % layout.descriptions
            descriptions[position] = _unpack_at(data, offset)
        records.append((timestamp, position, word & MAX_VALUE))
    return Reading(ring_id, count, records[::-1], descriptions, count - first_unseen - len(records))
