"""A file that says which version of the service table the BPF maps reflect, so that the table's writers can wait.

With `--generator kernel`, BPF programs (*hooks*) route connections by maps that a *compiler* process fills from the
table. The compiler also writes this file. The hooks trust the maps only until a lease expires.
"""

import os
import struct
import time
from contextlib import suppress
from typing import NamedTuple

from appswitch.table import changes

#: Kinds for `changes`. REQUEST: a process waits for the maps. DONE: they were written, or a listener was closed.
REQUEST, DONE = "compile", "compiled"
#: The kind of replicated record that lists a host's BPF-guarded listeners to which other hosts may connect.
GATES = "gates"
#: The maximum number of seconds to wait for the maps.
TIMEOUT = 2.0
_FORMAT = struct.Struct("=QdQ")


class Progress(NamedTuple):
    """The table's `version` in the maps, the lease's expiry, and the ID of the BPF socket storage map (`ends`)."""

    version: int
    valid_until: float
    ends: int


def write(directory: str, progress: Progress) -> None:
    with open(os.open(_path(directory), os.O_WRONLY | os.O_CREAT, 0o600), "wb", buffering=0) as file:
        file.write(_FORMAT.pack(*progress))


def read(directory: str) -> Progress | None:
    """Return the progress, or None if no program uses the kernel generator."""
    with suppress(OSError, struct.error), open(_path(directory), "rb", buffering=0) as file:
        return Progress(*_FORMAT.unpack(file.read(_FORMAT.size)))
    return None


def remove(directory: str) -> None:
    with suppress(FileNotFoundError):
        os.unlink(_path(directory))


def is_behind(directory: str, version: int) -> bool:
    """Return whether the hooks may still decide by a table older than `version`."""
    progress = read(directory)
    return progress is not None and progress.version < version and time.monotonic() < progress.valid_until


def wait(directory: str, version: int) -> None:
    """Block until the hooks use this version of the table, or their lease has expired."""
    changes.wake(directory, REQUEST)
    while is_behind(directory, version):
        time.sleep(0.005)


def _path(directory: str) -> str:
    return f"{directory}/kernel"
