"""The abstract Unix addresses at which the runner of an application listens, and which its switch can derive.

The first address depends only on the place of the run directory, so it still leads to the runner after `down --force`
and `up` have replaced that directory. Runners and switches up to 0.6.0 know only the second, which has its inode.
"""

import os
import socket
import zlib
from collections.abc import Callable
from typing import NamedTuple


class RunnerAddress(NamedTuple):
    """The two addresses of one of a runner's sockets."""

    stable: str
    legacy: str

    @classmethod
    def of(cls, purpose: str, run_dir: str, uid: int, copy_digest: str) -> RunnerAddress:
        """Return the addresses for one copy of a user's application. Raises OSError if `run_dir` is missing."""
        parent_path, name = os.path.split(os.path.realpath(run_dir))
        parent = os.stat(parent_path)
        folder = os.stat(run_dir)
        place = f"{parent.st_dev}/{parent.st_ino}-{zlib.crc32(os.fsencode(name)):x}"
        return cls(
            stable=f"\0appswitch-{purpose}/{place}/{uid}/{copy_digest}",
            legacy=f"\0appswitch-{purpose}/{folder.st_dev}/{folder.st_ino}/{uid}/{copy_digest}",
        )

    def bind(self, new_socket: Callable[[], socket.socket]) -> list[socket.socket]:
        """Return a bound socket for each address that is free. Raises OSError if none is."""
        bound: list[socket.socket] = []
        for address in self:
            try:
                with new_socket() as sock:
                    sock.bind(address)
                    bound.append(sock.dup())
            except OSError:
                if address == self.legacy and not bound:
                    raise
        return bound

    def connect(self, sock: socket.socket) -> None:
        """Connect a socket to the runner. Raises OSError."""
        try:
            sock.connect(self.stable)
        except ConnectionRefusedError:
            sock.connect(self.legacy)
