"""Identifies a folder apart from its path, so that a moved folder can be told from a new one at the same path."""

import ctypes
import os
import struct
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux import libc

_MAX_HANDLE_SIZE = 128
_AT_EMPTY_PATH = 0x1000
#: Since Linux 6.5, this flag gets a handle from file systems that cannot be exported, such as overlayfs.
_AT_HANDLE_FID = 0x200
#: The start of `struct file_handle`: the size and the type of the handle.
_HEADER = struct.Struct("Ii")


class FolderId(NamedTuple):
    """The identity of a folder. A new folder may get the inode number of a removed one, but not its handle."""

    file_system: int
    inode: int
    handle: str  # from name_to_handle_at(2), or "" if the file system has none

    def matches(self, other: FolderId) -> bool:
        """Return whether both are the same folder. Without handles, the inode numbers decide."""
        handles_differ = self.handle and other.handle and self.handle != other.handle
        return (self.file_system, self.inode) == (other.file_system, other.inode) and not handles_differ


def of(path: str | os.PathLike[str]) -> FolderId:
    """Return the identity of the folder at `path`. Raises OSError."""
    with libc.closing_fd(os.open(path, os.O_PATH | os.O_DIRECTORY)) as fd:
        return FolderId(os.statvfs(fd).f_fsid, os.fstat(fd).st_ino, _handle(fd))


def _handle(fd: int) -> str:
    for flags in (_AT_EMPTY_PATH, _AT_EMPTY_PATH | _AT_HANDLE_FID):
        buffer = ctypes.create_string_buffer(_HEADER.pack(_MAX_HANDLE_SIZE, 0), _HEADER.size + _MAX_HANDLE_SIZE)
        mount_id = ctypes.create_string_buffer(8)
        with suppress(OSError):
            libc.call("name_to_handle_at", fd, b"", buffer, mount_id, flags)
            size, _ = _HEADER.unpack_from(buffer)
            return buffer.raw[_HEADER.size : _HEADER.size + size].hex()
    return ""
