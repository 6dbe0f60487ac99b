"""A log of small records in a mapped file, from which a process recovers the state of its killed predecessor.

Appending makes no system call. A full file is replaced by a snapshot of the owner's state, so its size stays
proportional to that state. Each record follows its length in four bytes, and a length of zero ends the log.
"""

import mmap
import os
import struct
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress

from appswitch.linux.storage import reserve

_LENGTH = struct.Struct("=I")
_MIN_SIZE = 1 << 16
#: Seconds between attempts to write the file while the disk is full.
_RETRY_INTERVAL = 5.0


def read_records(path: str) -> Iterator[bytes]:
    """Yield the records of the log at `path`, oldest first. A missing file has none."""
    data, offset = b"", 0
    with suppress(OSError), open(path, "rb") as file:
        data = file.read()
    while offset + _LENGTH.size <= len(data) and (length := _LENGTH.unpack_from(data, offset)[0]):
        offset += _LENGTH.size + length
        yield data[offset - length : offset]


class RecordLog:
    """Writes the log at `path`. The previous process's log stays there until the first `append`.

    `snapshot` returns records that describe the owner's whole state, including the change that is being appended.
    """

    def __init__(self, path: str, snapshot: Callable[[], Iterable[bytes]]) -> None:
        self._path, self._snapshot = path, snapshot
        self._map: mmap.mmap | None = None
        self._end = 0
        self._retry_at = 0.0

    def append(self, record: bytes) -> None:
        """Add a non-empty record. If the disk is full, the log is removed, because it would be out of date."""
        start = self._end + _LENGTH.size
        end = start + len(record)
        if self._map is None or end > len(self._map):
            self._rewrite()
            return
        self._map[start:end] = record
        _LENGTH.pack_into(self._map, self._end, len(record))  # last, so that no reader sees part of a record
        self._end = end

    def _rewrite(self) -> None:
        if time.monotonic() < self._retry_at:
            return
        self._unmap()
        data = b"".join(_LENGTH.pack(len(record)) + record for record in self._snapshot())
        size, new_path = max(_MIN_SIZE, 3 * len(data)), f"{self._path}.new"
        try:
            with open(os.open(new_path, os.O_RDWR | os.O_CREAT | os.O_TRUNC, 0o600), "r+b", buffering=0) as file:
                reserve(file.fileno(), size)
                self._map = mmap.mmap(file.fileno(), size)
            self._map[: len(data)], self._end = data, len(data)
            os.rename(new_path, self._path)
        except OSError:
            self._unmap()
            self._retry_at = time.monotonic() + _RETRY_INTERVAL
            for path in (self._path, new_path):
                with suppress(OSError):
                    os.unlink(path)

    def close(self) -> None:
        """Leave the file as it is now. Later records are not written."""
        self._unmap()
        self._retry_at = float("inf")

    def _unmap(self) -> None:
        if self._map is not None:
            self._map.close()
            self._map = None
