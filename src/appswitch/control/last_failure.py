"""Stores why a switch stopped by itself, in RUN_DIR.failure, so that commands can report it until the next starts."""

import os
from contextlib import suppress

from appswitch.control.paths import RunDir
from appswitch.linux import storage


def save(run_dir: RunDir, reason: str) -> None:
    """Store the reason if possible. The log has it in any case."""
    with suppress(OSError):
        storage.write_atomically(run_dir.last_failure, reason.encode())


def read(run_dir: RunDir) -> str | None:
    """Return the stored reason. Another user's file is ignored, because the parent directory may be /tmp."""
    with (
        suppress(OSError),
        open(os.open(run_dir.last_failure, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file,
    ):
        if os.fstat(file.fileno()).st_uid == os.geteuid():
            return file.read().decode(errors="replace")
    return None


def clear(run_dir: RunDir) -> None:
    with suppress(OSError):
        os.unlink(run_dir.last_failure)
