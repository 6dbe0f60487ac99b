"""Finds a program's socket outside of any trapped call.

The worker keeps no copy of such a socket, because that would hide the program's close() from its peer and its epolls.
"""

from __future__ import annotations

import _socket
import os
from collections.abc import Callable
from typing import Any

from appswitch.linux import pidfd, procfs, sleepers
from appswitch.linux.seccomp import Call
from appswitch.trap.program import TrappedProgram, as_int


class SocketFinder:
    """Locates a socket by its `inode` and its program's `namespace` (0 for any). `hints` are likely (pid, fd)."""

    def __init__(self, namespace: int, inode: int, *hints: tuple[int, int]) -> None:
        self._namespace, self._inode, self._hints = namespace, inode, hints

    @classmethod
    def of_call(cls, program: TrappedProgram, call: Call, sock: _socket.socket) -> SocketFinder:
        """Return a finder for a socket that is being installed at the number of the call's first argument."""
        number, inode = as_int(call.a0), os.fstat(sock.fileno()).st_ino
        return cls(procfs.network_namespace(call.tid), inode, (program.group(call.tid), number), (call.tid, number))

    def arguments(self) -> list[Any]:
        """Return the arguments that make the same finder in another process."""
        return [self._namespace, self._inode, *self._hints]

    def copy(self, may_exist: Callable[[], bool] = lambda: True) -> int:
        """Return a copy of the socket, or -1 if it is closed. All processes are searched only if `may_exist()`."""
        for hint in self._hints:
            if (fd := self._copy(*hint)) >= 0:
                return fd
        for pid in procfs.processes() if may_exist() else ():
            if self._namespace in (0, procfs.network_namespace(pid)):
                for number in procfs.descriptors_of_kind(pid, f"socket:[{self._inode}]"):
                    if (fd := self._copy(pid, number)) >= 0:
                        self._hints = ((pid, number),)
                        return fd
        return -1

    def readers(self) -> set[int]:
        """Return the threads that are blocked on the socket where it was last seen."""
        return sleepers.readers(*self._hints[0]) if self._hints else set()

    def _copy(self, pid: int, number: int) -> int:
        # The number may refer to any file by now, and closing some kinds (FUSE, NFS) blocks, so check before copying.
        try:
            if os.readlink(f"/proc/{pid}/fd/{number}") != f"socket:[{self._inode}]":
                return -1
        except PermissionError:
            pass  # the process is not dumpable, but pidfd_getfd(2) still works
        except OSError:
            return -1
        fd = pidfd.copy_of(pid, number)
        if fd >= 0 and os.fstat(fd).st_ino != self._inode:
            os.close(fd)
            return -1
        return fd
