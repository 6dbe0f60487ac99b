"""Finds a program's socket outside of any trapped call.

The worker keeps no copy of such a socket, because that would hide the program's close() from its peer and its epolls.
"""

import _socket
import os
from collections.abc import Callable
from typing import Any

from appswitch.linux.process import namespace_processes, pidfd, procfs, sleepers
from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.program import TrappedProgram, as_int
from appswitch.util.limits.bounded_dict import BoundedDict

_MAX_NAMESPACES = 8
#: The (pid, fd) of each socket by its inode, from the latest search of a namespace. It serves later searches too.
_last_seen = BoundedDict[int, dict[int, tuple[int, int]]](_MAX_NAMESPACES, evict_all=True)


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
        """Return a copy of the socket, or -1 if it is closed. Its program is searched only if `may_exist()`."""
        for hint in self._hints:
            if (fd := self._copy(*hint)) >= 0:
                return fd
        fd = self._copy_last_seen()
        if fd < 0 and may_exist():
            _search(self._namespace)
            fd = self._copy_last_seen()
        return fd

    def _copy_last_seen(self) -> int:
        place = _last_seen.get(self._namespace, {}).get(self._inode)
        if place is None or (fd := self._copy(*place)) < 0:
            return -1
        self._hints = (place,)
        return fd

    def last_holder(self) -> int:
        """Return the process in which the socket was last seen, or 0."""
        return next((pid for pid, _number in self._hints), 0)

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


def _search(namespace: int) -> None:
    """Note where the processes of a namespace, or all for 0, have their sockets."""
    pids = namespace_processes.of(namespace) if namespace else procfs.processes()
    _last_seen[namespace] = {
        int(link[len("socket:[") : -1]): (pid, number)
        for pid in reversed(pids)
        for number, link in procfs.links(pid).items()
        if link.startswith("socket:[")
    }
