"""Finds a path in git's index (gitformat-index(5)), without running git in a repository that a program can write."""

from __future__ import annotations

_NAME_LENGTH = 0xFFF


def is_tracked(index: bytes, path: bytes) -> bool:
    """Return whether the index has this file, or one in this folder. The rare version 4 hides most paths from this."""
    start = index.find(path)
    while start >= 0:
        end = index.find(b"\0", start)
        is_entry = int.from_bytes(index[start - 2 : start]) & _NAME_LENGTH == end - start  # its flags precede it
        if is_entry and index[start + len(path) : start + len(path) + 1] in (b"\0", b"/"):
            return True
        start = index.find(path, start + 1)
    return False
