"""Makes socket calls on short-lived descriptors without the cost of creating a socket object for each.

A view is a socket object that does not own its descriptor. One is cached for every descriptor number that was used.
"""

import _socket
import fcntl
import os
from socket import AF_UNIX, SOCK_STREAM

type View = _socket.socket

_views: dict[int, View] = {}
_cached_view = _views.get


def view(fd: int) -> View:
    """Return the view of `fd`, which need not be a socket. getsockname() decodes by the address's own family."""
    return _cached_view(fd) or _views.setdefault(fd, _make(fd))


def _make(fd: int) -> View:
    """Create a view while a temporary socket of ours occupies the number `fd`.

    The constructor calls getsockname(), which fails on other files and takes a lock that the socket's program may hold.
    """
    temporary = _socket.socket(AF_UNIX, SOCK_STREAM)
    saved_fd = fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, 0)
    try:
        os.dup2(temporary.fileno(), fd, inheritable=False)
        return _socket.socket(AF_UNIX, SOCK_STREAM, 0, fd)
    finally:
        os.dup2(saved_fd, fd, inheritable=False)
        os.close(saved_fd)
        temporary.close()


def release(borrowed: View) -> None:
    """Close the descriptor behind a view."""
    os.close(borrowed.fileno())
