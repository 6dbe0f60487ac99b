"""Changes the command line that ps(1) shows for this process. `sys.argv` is a copy and is not affected."""

import ctypes
import os
from collections.abc import Iterable

from appswitch.linux.process import procfs


def hide(secrets: Iterable[str]) -> None:
    """Overwrite these strings with asterisks."""
    start, size = _argv_area()
    text = ctypes.string_at(start, size)
    for secret in map(os.fsencode, secrets):
        text = text.replace(secret, b"*" * len(secret))
    ctypes.memmove(start, text, size)


def replace(title: str) -> None:
    """Replace the command line with `title`, truncated to fit."""
    start, size = _argv_area()
    ctypes.memmove(start, title.encode()[: size - 1].ljust(size, b"\0"), size)


def _argv_area() -> tuple[int, int]:
    """Return the address and size of the memory that holds the arguments."""
    start, end = procfs.stat_numbers("self", procfs.STAT_ARG_START, procfs.STAT_ARG_END)
    return start, end - start
