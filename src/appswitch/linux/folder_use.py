"""Marks a folder as being in use, with a read lock of fcntl(2). No write lock on a folder exists, so nobody waits."""

import ctypes
import os
import struct

from appswitch.linux import libc

_F_OFD_GETLK, _F_OFD_SETLK = 36, 37
_F_RDLCK, _F_WRLCK, _F_UNLCK = 0, 1, 2
#: `struct flock`, in which only the type is not zero.
_LOCK = struct.Struct("h30x")


def mark(path: str) -> None:
    """Mark a folder until this process exits, if its file system has locks."""
    try:
        libc.call("fcntl", os.open(path, os.O_RDONLY | os.O_DIRECTORY), _F_OFD_SETLK, _LOCK.pack(_F_RDLCK))
    except OSError:
        pass  # the folder then counts as unused


def is_marked(path: str) -> bool:
    """Return whether any process has marked a folder."""
    lock = ctypes.create_string_buffer(_LOCK.pack(_F_WRLCK), _LOCK.size)
    try:
        with libc.closing_fd(os.open(path, os.O_RDONLY | os.O_DIRECTORY)) as folder:
            libc.call("fcntl", folder, _F_OFD_GETLK, lock)
    except OSError:
        return False
    return _LOCK.unpack(lock.raw) != (_F_UNLCK,)
