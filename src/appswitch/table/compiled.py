"""How far the kernel generator's maps follow the table. Those who change the table can wait for them."""

from __future__ import annotations

import os
import struct
import time
from contextlib import suppress
from typing import NamedTuple

from appswitch.table import changes

#: Kinds of `changes`: somebody waits for the maps; the maps have been written, or a listener was closed.
REQUEST, DONE = "compile", "compiled"
#: A kind of records: a host's gates that other hosts may connect to.
GATES = "gates"
#: Seconds that anybody waits for the maps.
TIMEOUT = 2.0
_FORMAT = struct.Struct("=QdQ")


class Progress(NamedTuple):
    """`version`: of the table. `valid_until`: the end of the hooks' lease. `ends`: the id of the sockets' storage."""

    version: int
    valid_until: float
    ends: int


def write(directory: str, progress: Progress) -> None:
    """`directory`: the table's. Raises OSError."""
    fd = os.open(_path(directory), os.O_WRONLY | os.O_CREAT, 0o600)
    try:
        os.write(fd, _FORMAT.pack(*progress))
    finally:
        os.close(fd)


def read(directory: str) -> Progress | None:
    """None if no program uses the kernel generator."""
    with suppress(OSError, struct.error), open(_path(directory), "rb", buffering=0) as file:
        return Progress(*_FORMAT.unpack(file.read(_FORMAT.size)))
    return None


def remove(directory: str) -> None:
    with suppress(FileNotFoundError):
        os.unlink(_path(directory))


def is_behind(directory: str, version: int) -> bool:
    """Whether hooks may still decide by an earlier version of the table."""
    progress = read(directory)
    return progress is not None and progress.version < version and time.monotonic() < progress.valid_until


def wait(directory: str, version: int) -> None:
    """Block until the hooks go by this version, or their lease has ended."""
    changes.wake(directory, REQUEST)
    while is_behind(directory, version):
        time.sleep(0.005)


def _path(directory: str) -> str:
    return f"{directory}/kernel"
