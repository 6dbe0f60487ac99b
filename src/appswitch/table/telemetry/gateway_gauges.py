"""Gauges of a host's open gateway connections. Each gateway process has a small shared file, locked while it runs."""

import fcntl
import mmap
import os
import struct
from collections.abc import Iterator
from contextlib import suppress
from glob import glob

from appswitch.linux.storage import reserve

DIRECTIONS = "ingress", "egress"
_PREFIX = "gateway-open-"
_VALUES = struct.Struct("=QQ")


class Gauges:
    """This process's gauges, in the switch's `state/` directory. If the disk is full they are kept only in memory."""

    def __init__(self, directory: str) -> None:
        self._memory: mmap.mmap | bytearray = bytearray(_VALUES.size)
        with suppress(OSError):
            for path, values in _files(directory):
                if values is None:
                    os.unlink(path)
            with open(f"{directory}/{_PREFIX}{os.urandom(8).hex()}", "x+b") as file:
                fcntl.flock(file, fcntl.LOCK_EX)  # the mapping keeps the file open, and so locked
                reserve(file.fileno(), _VALUES.size)
                self._memory = mmap.mmap(file.fileno(), _VALUES.size)

    def set(self, ingress: int, egress: int) -> None:
        _VALUES.pack_into(self._memory, 0, ingress, egress)


def read(directory: str) -> dict[str, int]:
    """Return the open connections by direction, summed over the current gateway and older ones that still run."""
    live = [values for _, values in _files(directory) if values]
    return {name: sum(values[index] for values in live) for index, name in enumerate(DIRECTIONS)}


def _files(directory: str) -> Iterator[tuple[str, tuple[int, ...] | None]]:
    """Yield each file's path and values. The values are None if its process has exited."""
    for name in glob(f"{_PREFIX}*", root_dir=directory):
        values = None
        with suppress(FileNotFoundError), open(path := f"{directory}/{name}", "rb") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                values = _VALUES.unpack(file.read().ljust(_VALUES.size, b"\0"))
            yield path, values
