"""Stores this host's recent events in one file beside the service table. All processes write it, under a file lock.

Programs and services have one ring (`history.py`). Rarer events have another, so that they are not pushed out.
"""

import fcntl
import mmap
import os
from collections.abc import Sequence
from contextlib import suppress

from appswitch.linux.events import clock
from appswitch.linux.storage import reserve
from appswitch.model.telemetry.event import PROGRAM, SERVICE, Event
from appswitch.table.telemetry import history
from appswitch.table.telemetry.history import Layout, Reading

_FREQUENT = Layout(0, 4096, 256 << 10)
_RARE = Layout(_FREQUENT.end, 1024, 64 << 10)
_FILE_NAME = "events-1"  # the number is the format version


def add(directory: str, events: Sequence[Event]) -> None:
    """Append events to the file in the table's `directory`. They are dropped if the disk is full."""
    if not events:
        return
    with suppress(OSError), open(os.open(f"{directory}/{_FILE_NAME}", os.O_RDWR | os.O_CREAT, 0o600), "rb", 0) as file:
        if os.fstat(file.fileno()).st_size < _RARE.end:
            reserve(file.fileno(), _RARE.end)
        memory = memoryview(mmap.mmap(file.fileno(), _RARE.end))
        fcntl.lockf(file, fcntl.LOCK_EX)  # held until the file is closed
        for event in events:
            ring = history.Writer(memory, _layout(event.kind))
            ring.add(clock.now(), ring.describe(event))


def read(directory: str, seen: dict[str, int], kinds: Sequence[str]) -> list[Reading]:
    """Read the rings that hold these kinds; see `history.read`. Each description has the fields of an `Event`."""
    with suppress(FileNotFoundError), open(f"{directory}/{_FILE_NAME}", "rb") as file:
        if os.fstat(file.fileno()).st_size == _RARE.end:
            return [history.read(file.fileno(), layout, seen) for layout in set(map(_layout, kinds))]
    return []


def _layout(kind: str) -> Layout:
    return _FREQUENT if kind in (SERVICE, PROGRAM) else _RARE
