"""Shows that a socket is not in an epoll, at a cost that does not depend on the epoll's size.

kcmp(2) walks through all of an epoll's items. EPOLL_CTL_ADD searches a tree instead, and fails if the socket is there.
If it succeeds, the socket is in the program's epoll for a moment, and must not report an event. An unconnected socket
always reports EPOLLHUP, so it listens meanwhile. That is why only a socket that has been replaced is probed.
"""

import _socket
import fcntl
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from appswitch.linux.libc import closing_fd
from appswitch.linux.process import epoll, pidfd


@contextmanager
def listening(sock: _socket.socket) -> Iterator[bool]:
    """Let a socket listen during a `with` block, and yield whether it does. It must not be a socket of the host."""
    try:
        sock.listen(0)
    except OSError:  # for example, the namespace has no free port
        yield False
        return
    try:
        yield True
    finally:
        with suppress(OSError):  # another process that has the socket was first
            sock.shutdown(socket.SHUT_RDWR)


def is_absent(tid: int, epoll_number: int, number: int, ours: int) -> bool:
    """Return whether the thread's epoll certainly lacks our listening socket under the descriptor `number`."""
    # Closing a copy of some other kinds of files can block.
    if not epoll.is_epoll(tid, epoll_number) or (copy := pidfd.copy_of(tid, epoll_number)) < 0:
        return False
    try:
        with closing_fd(copy):
            above = fcntl.fcntl(copy, fcntl.F_DUPFD_CLOEXEC, number + 1)  # the socket needs `number` itself
        with closing_fd(above):
            epoll.move(above, number, ours, ours, events=0, data=0)  # adds the socket, and deletes it again
    except OSError:
        return False
    return True
