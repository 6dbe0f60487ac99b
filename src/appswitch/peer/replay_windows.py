"""Keeps a listener's replay windows (header/window.py) in a memfd, which the supervisor holds for the next worker."""

from __future__ import annotations

import mmap
import os

from appswitch.header.connection import EPOCH_SIZE
from appswitch.header.window import MEMORY_SIZE, Windows


class PersistentWindows(Windows):
    """The memory holds the epoch, a random id that every header for this listener must name, then the windows."""

    def __init__(self, fd: int) -> None:
        """Map the memfd `fd`, and take ownership of it."""
        self.fd = fd
        self._map = mmap.mmap(fd, EPOCH_SIZE + MEMORY_SIZE)
        self.epoch = self._map[:EPOCH_SIZE]
        super().__init__(memoryview(self._map)[EPOCH_SIZE:])

    @classmethod
    def create(cls, epoch: bytes) -> PersistentWindows:
        """Create empty windows for a new epoch. Raises OSError if no descriptor is available."""
        fd = os.memfd_create("appswitch-windows")
        os.truncate(fd, EPOCH_SIZE + MEMORY_SIZE)  # sparse: pages are allocated on use, and one holds several senders
        os.pwrite(fd, epoch, 0)
        return cls(fd)

    def copy(self) -> PersistentWindows:
        """Return a copy in a new memfd, with an open descriptor. Raises OSError if none is available."""
        fd = os.memfd_create("appswitch-windows")
        os.truncate(fd, EPOCH_SIZE + MEMORY_SIZE)
        os.pwrite(fd, self._map[:].rstrip(b"\0"), 0)
        return PersistentWindows(fd)

    def close_fd(self) -> None:
        """Close the descriptor, but keep the mapping."""
        if self.fd >= 0:
            os.close(self.fd)
            self.fd = -1
