"""Reads the numbers of a `folder_id.FolderId`. It imports almost nothing, for the start of a sandbox."""

import ctypes
import os
import struct

from appswitch.linux import libc

_MAX_HANDLE_SIZE = 128
_AT_EMPTY_PATH = 0x1000
#: Since Linux 6.5, this flag gets a handle from file systems that cannot be exported, such as overlayfs.
_AT_HANDLE_FID = 0x200
#: The start of `struct file_handle`: the size and the type of the handle.
_HEADER = struct.Struct("Ii")


def numbers_of(path: str | os.PathLike[str]) -> tuple[int, int, str]:
    """Return a folder's file system, its inode number, and its handle or "". Raises OSError."""
    with libc.closing_fd(os.open(path, os.O_PATH | os.O_DIRECTORY)) as fd:
        return os.statvfs(fd).f_fsid, os.fstat(fd).st_ino, _handle(fd)


def _handle(fd: int) -> str:
    for flags in (_AT_EMPTY_PATH, _AT_EMPTY_PATH | _AT_HANDLE_FID):
        buffer = ctypes.create_string_buffer(_HEADER.pack(_MAX_HANDLE_SIZE, 0), _HEADER.size + _MAX_HANDLE_SIZE)
        mount_id = ctypes.create_string_buffer(8)
        try:
            libc.call("name_to_handle_at", fd, b"", buffer, mount_id, flags)
        except OSError:
            continue
        size, _ = _HEADER.unpack_from(buffer)
        return buffer.raw[_HEADER.size : _HEADER.size + size].hex()
    return ""
