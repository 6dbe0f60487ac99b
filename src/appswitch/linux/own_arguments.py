"""Changing the command line that ps(1) shows for this process. Python's `sys.argv` is a copy, and stays."""

from __future__ import annotations

import ctypes
import os
from collections.abc import Iterable

#: Of `arg_start` among the fields after the name in /proc/PID/stat (proc_pid_stat(5)).
_START_FIELD = 45


def hide(secrets: Iterable[str]) -> None:
    """Overwrite these strings with asterisks."""
    start, size = _area()
    text = ctypes.string_at(start, size)
    for secret in map(os.fsencode, secrets):
        text = text.replace(secret, b"*" * len(secret))
    ctypes.memmove(start, text, size)


def replace(title: str) -> None:
    """Show `title` instead, as far as it fits."""
    start, size = _area()
    ctypes.memmove(start, title.encode()[: size - 1].ljust(size, b"\0"), size)


def _area() -> tuple[int, int]:
    with open("/proc/self/stat", "rb") as file:
        start, end = map(int, file.read().rpartition(b")")[2].split()[_START_FIELD : _START_FIELD + 2])
    return start, end - start
