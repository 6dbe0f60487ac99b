"""Preserves the present contents of files, for this process and those that it forks.

Copies go into an *archive*, a file without a name. A compiled extension is large, and can only be loaded from a file of
its own, so it is kept open instead. That preserves it unless it is overwritten in place, which installers do not do.
"""

import errno
import json
import os
from collections.abc import Collection, Mapping
from contextlib import ExitStack, suppress
from typing import NamedTuple

#: The archive goes here if possible, because this is on a disk. Otherwise it takes a few MiB of memory.
_ARCHIVE_DIRECTORY = "/var/tmp"
#: A Python that was built for old kernels lacks this constant.
_O_TMPFILE = 0o20000000 | os.O_DIRECTORY
_NO_FD = -1

#: A file's inode, size and modification time.
Fingerprint = tuple[int, int, int]


def fingerprint(file: str | int) -> Fingerprint | None:
    """Return the fingerprint of a path or a descriptor, or None if there is no such file."""
    try:
        return _fingerprint_of(os.stat(file))
    except OSError:
        return None


def _fingerprint_of(status: os.stat_result) -> Fingerprint:
    return status.st_ino, status.st_size, status.st_mtime_ns


class PinnedFile(NamedTuple):
    """A file as it was when the snapshot was taken. Its contents are at `offset` in `fd`, if they were preserved."""

    path: str
    original: Fingerprint | None
    fd: int = _NO_FD
    offset: int = 0

    def is_in_place(self) -> bool:
        """Return whether the path still leads to this version."""
        return fingerprint(self.path) == self.original

    def read(self) -> bytes:
        """Return the contents of a copied file. Raises OSError if they are lost."""
        if self.original is not None and self.fd != _NO_FD:
            _, size, _ = self.original
            return os.pread(self.fd, size, self.offset)
        with open(self.path, "rb") as file:
            contents = file.read()
        if not self.is_in_place():
            raise OSError(errno.ESTALE, "it has changed", self.path)
        return contents

    def loadable_path(self) -> str:
        """Return a path from which a file that is kept open can be loaded. Raises OSError if its contents are lost."""
        if self.is_in_place():
            return self.path  # the libraries that it needs may be named relative to this
        if fingerprint(self.fd) != self.original:
            raise OSError(errno.ESTALE, "it was overwritten", self.path)
        return f"/proc/self/fd/{self.fd}"


class Index:
    """Finds pinned files by name. It holds one line of text for each, which takes much less memory than objects."""

    def __init__(self, files: Mapping[str, PinnedFile]) -> None:
        self._lines = "".join(f"\n{name} {json.dumps(file)}" for name, file in files.items()) + "\n"

    def get(self, name: str) -> PinnedFile | None:
        prefix = f"\n{name} "
        if (start := self._lines.find(prefix)) < 0:
            return None
        end = self._lines.index("\n", start + 1)
        path, original, fd, offset = json.loads(self._lines[start + len(prefix) : end])
        return PinnedFile(path, original and tuple(original), fd, offset)


def take(copied: Collection[str], kept_open: Collection[str]) -> dict[str, PinnedFile]:
    """Pin the files, and return them by path. One that cannot be preserved is usable only while it stays in place."""
    return {file.path: file for file in (*_copy_all(copied), *map(_keep_open, kept_open))}


def descriptors(files: Collection[PinnedFile]) -> frozenset[int]:
    return frozenset(file.fd for file in files) - {_NO_FD}


def _keep_open(path: str) -> PinnedFile:
    try:
        fd = os.open(path, os.O_RDONLY)
    except OSError:
        return PinnedFile(path, fingerprint(path))
    return PinnedFile(path, fingerprint(fd), fd)


def _copy_all(paths: Collection[str]) -> list[PinnedFile]:
    """Copy the files into the first kind of archive that has room for them."""
    for create in (_create_on_disk, _create_in_memory):
        with suppress(OSError), ExitStack() as on_failure:
            archive = create()
            on_failure.callback(os.close, archive)
            files = [_copy(path, archive) for path in paths]
            on_failure.pop_all()
            return files
    return [PinnedFile(path, fingerprint(path)) for path in paths]


def _create_on_disk() -> int:
    return os.open(_ARCHIVE_DIRECTORY, _O_TMPFILE | os.O_EXCL | os.O_RDWR, 0o400)  # O_EXCL: it can never get a name


def _create_in_memory() -> int:
    return os.memfd_create("appswitch-snapshot")


def _copy(path: str, archive: int) -> PinnedFile:
    """Append a file to the archive. Raises OSError if that cannot be written."""
    try:
        source = os.open(path, os.O_RDONLY)
    except OSError:
        return PinnedFile(path, fingerprint(path))
    try:
        status = os.fstat(source)
        contents = os.read(source, status.st_size)
    finally:
        os.close(source)
    offset = os.lseek(archive, 0, os.SEEK_CUR)
    if os.write(archive, contents) != status.st_size:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    return PinnedFile(path, _fingerprint_of(status), archive, offset)
