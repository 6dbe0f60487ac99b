"""Identifies a folder apart from its path, so that a moved folder can be told from a new one at the same path."""

import os
from typing import NamedTuple

from appswitch.linux import folder_handle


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
    return FolderId(*folder_handle.numbers_of(path))
