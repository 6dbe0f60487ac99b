"""Reads and writes the JSON files that several commands may change at once, such as those of several worktrees."""

import fcntl
import json
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from appswitch.control.errors import SwitchError
from appswitch.linux import libc, storage

#: What reading and decoding a damaged file may raise.
DAMAGE = (OSError, ValueError, LookupError, TypeError, AttributeError)


@contextmanager
def changing(directory: Path, subject: str) -> Iterator[None]:
    """Hold the lock of a directory, which is made if needed. An OSError meanwhile is raised as SwitchError."""
    try:
        for folder in (*reversed(directory.parents[:2]), directory):
            folder.mkdir(0o700, parents=True, exist_ok=True)
        with libc.closing_fd(os.open(directory / "lock", os.O_RDWR | os.O_CREAT, 0o600)) as fd:
            fcntl.flock(fd, fcntl.LOCK_EX)
            yield
    except OSError as error:
        raise SwitchError(
            f"cannot keep {subject} in {directory} ({error.strerror}): fix that, or set XDG_STATE_HOME to a folder "
            "that you can write to"
        ) from None


def read_settings[Value](path: Path, decode: Callable[[Any], Value]) -> Value:
    """Return what `decode` makes of a file of settings. Raises SwitchError."""
    try:
        return decode(json.loads(path.read_bytes()))
    except DAMAGE:
        raise SwitchError(
            f"the repository's settings in {path} cannot be read, because they are damaged or of a later version: "
            "remove that file, and give `appswitch app up` its command and its options again"
        ) from None


def write(path: Path, document: Mapping[str, object]) -> None:
    """Replace a file so that it survives a power cut. Needs the lock. Raises OSError."""
    storage.write_atomically(str(path), json.dumps(document, indent=2).encode())
