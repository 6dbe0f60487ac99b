"""Windows of a listener's headers in memory that outlives the worker: the supervisor has copies of its descriptor."""

from __future__ import annotations

import mmap
import os

from appswitch.header.connection import EPOCH_SIZE
from appswitch.header.window import MEMORY_SIZE, Windows


class LastingWindows(Windows):
    """Those of one epoch, which stands before them."""

    def __init__(self, fd: int) -> None:
        """`fd`: the memory, which is ours to close."""
        self.fd = fd
        self._map = mmap.mmap(fd, EPOCH_SIZE + MEMORY_SIZE)
        self.epoch = self._map[:EPOCH_SIZE]
        super().__init__(memoryview(self._map)[EPOCH_SIZE:])

    @classmethod
    def begin(cls, epoch: bytes) -> LastingWindows:
        """For an epoch that has just been chosen. OSError when there is no descriptor for them."""
        fd = os.memfd_create("appswitch-windows")
        os.truncate(fd, EPOCH_SIZE + MEMORY_SIZE)  # pages come as they are used: one for some senders
        os.pwrite(fd, epoch, 0)
        return cls(fd)

    def copy(self) -> LastingWindows:
        """With a descriptor again. Raises OSError."""
        fd = os.memfd_create("appswitch-windows")
        os.truncate(fd, EPOCH_SIZE + MEMORY_SIZE)
        os.pwrite(fd, self._map[:].rstrip(b"\0"), 0)
        return LastingWindows(fd)

    def let_go(self) -> None:
        """Close the descriptor; the memory stays."""
        if self.fd >= 0:
            os.close(self.fd)
            self.fd = -1
