"""Writes files so that they survive a power cut, and reserves disk space before it is needed."""

import errno
import os
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple


class File(NamedTuple):
    """A file to write. `owner` is (uid, gid); by default it is the caller."""

    path: str
    data: bytes
    mode: int
    owner: tuple[int, int] | None = None


class FreeSpace(NamedTuple):
    """What this user may still write to a file system. A count is None if the file system does not limit it."""

    size: int | None
    inodes: int | None
    is_read_only: bool


def free_space(path: str) -> FreeSpace | None:
    """Return the free space in the file system of `path`, or None if that cannot be read."""
    try:
        stats = os.statvfs(path)
    except OSError:
        return None
    blocks = stats.f_bfree if os.geteuid() == 0 else stats.f_bavail  # root may use the reserved ones
    size = blocks * stats.f_frsize if stats.f_blocks else None
    return FreeSpace(size, stats.f_favail if stats.f_files else None, bool(stats.f_flag & os.ST_RDONLY))


def write_atomically(path: str, data: bytes, mode: int = 0o600) -> None:
    """Replace a file, and return once it is on disk. After a crash it has either the old content or the new.

    Missing directories are created with mode 0700. A path must have one writer at a time. Raises OSError.
    """
    write_all([File(path, data, mode)])


def write_all(files: Sequence[File], directory_mode: int = 0o700, suffix: str = ".new") -> None:
    """Like `write_atomically`, but no file is replaced unless all could be written. `suffix` names temporary files."""
    try:
        for file in files:
            _make_directories(_parent(file.path), directory_mode)
            _create(file._replace(path=file.path + suffix))
        for file in files:
            os.replace(file.path + suffix, file.path)
            _sync_directory(_parent(file.path))
    except BaseException:
        for file in files:
            with suppress(OSError):
                os.unlink(file.path + suffix)
        raise


def replace_without_sync(path: str, data: bytes) -> None:
    """Replace a file so that readers never see a part of it. A power cut may damage it. Raises OSError."""
    with open(f"{path}.new", "wb") as file:
        file.write(data)
    os.replace(f"{path}.new", path)


def remove_durably(path: str) -> bool:
    """Remove a file so that a power cut cannot bring it back. Returns whether it existed. Raises OSError."""
    if not os.path.lexists(path):  # on a read-only file system, unlink() fails even for a missing file
        return False
    os.unlink(path)
    _sync_directory(_parent(path))
    return True


def _create(file: File) -> None:
    with suppress(FileNotFoundError):
        os.unlink(file.path)  # left by a crash
    with open(os.open(file.path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as stream:
        stream.write(file.data)
        stream.flush()
        if file.owner is not None:
            os.fchown(stream.fileno(), *file.owner)
        os.fchmod(stream.fileno(), file.mode)
        os.fsync(stream.fileno())


def _parent(path: str) -> str:
    return os.path.dirname(path) or "."


def _make_directories(path: str, mode: int) -> None:
    if not os.path.isdir(path) and path != _parent(path):
        _make_directories(_parent(path), mode)
        with suppress(FileExistsError):
            os.mkdir(path, mode)
        _sync_directory(_parent(path))


def _sync_directory(path: str) -> None:
    try:
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    except PermissionError:  # writable but not readable
        os.sync()
        return
    try:
        os.fsync(fd)
    except OSError as error:
        if error.errno != errno.EINVAL:  # the file system cannot sync directories
            raise
    finally:
        os.close(fd)


def reserve(file: str | int, size: int) -> None:
    """Allocate the first `size` bytes of a file, given by path or descriptor. Raises OSError (ENOSPC).

    Later writes to that range cannot run out of space, which would raise SIGBUS in a memory mapping.
    """
    fd = os.open(file, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600) if isinstance(file, str) else file
    try:
        os.posix_fallocate(fd, 0, size)
    finally:
        if isinstance(file, str):
            os.close(fd)
