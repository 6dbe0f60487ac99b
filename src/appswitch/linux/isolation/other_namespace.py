"""Works in another namespace temporarily (setns(2)). Sockets that are opened there stay in that namespace.

The context managers move this thread, and need root. `socket_beside` also serves the user who owns the namespace.
"""

from __future__ import annotations

import errno
import fcntl
import os
import socket
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager

from appswitch.linux import libc
from appswitch.linux.process.capabilities import NS_GET_USERNS, SIOCGSKNS
from appswitch.linux.sockets.fd_passing import receive_with_fds, send_with_fds

_TUNGETDEVNETNS = 0x54E3


def of_process(pid: int, kind: str = "net") -> AbstractContextManager[None]:
    return _inside(os.open(f"/proc/{pid}/ns/{kind}", os.O_RDONLY), kind)


def of_file(path: str) -> AbstractContextManager[None]:
    return _inside(os.open(path, os.O_RDONLY), "net")


def of_socket(fd: int) -> AbstractContextManager[None]:
    return _inside(fcntl.ioctl(fd, SIOCGSKNS), "net")


def of_tun(fd: int) -> AbstractContextManager[None]:
    return _inside(fcntl.ioctl(fd, _TUNGETDEVNETNS), "net")


def socket_beside(fd: int, family: int, kind: int = socket.SOCK_STREAM, protocol: int = 0) -> socket.socket:
    """Return a new socket in the network namespace of the socket `fd`. Raises OSError.

    For an ordinary user, a child process creates it. That must first enter the user namespace, and could not return.
    """
    if _can_return():
        with of_socket(fd):
            return socket.socket(family, kind, protocol)
    ours, theirs = socket.socketpair()
    with ours, theirs, libc.closing_fd(fcntl.ioctl(fd, SIOCGSKNS)) as network:
        if (child := os.fork()) == 0:
            try:
                try:
                    libc.call("setns", network, 0)
                except PermissionError:
                    libc.call("setns", fcntl.ioctl(network, NS_GET_USERNS), 0)
                    libc.call("setns", network, 0)
                send_with_fds(theirs, b"\0", [socket.socket(family, kind, protocol).detach()])
            except Exception as error:
                theirs.send(str(error).encode())
            finally:
                os._exit(0)
        theirs.close()
        os.waitpid(child, 0)
        cause, fds = receive_with_fds(ours, max_fds=1)
    if not fds:
        raise OSError(errno.EPERM, f"cannot create a socket in another network namespace ({cause.decode()})")
    return socket.socket(fileno=fds[0])


def _can_return() -> bool:
    """Return whether this thread may enter the network namespace that it is in."""
    with libc.closing_fd(os.open("/proc/thread-self/ns/net", os.O_RDONLY)) as own:
        try:
            libc.call("setns", own, 0)
        except PermissionError:
            return False
    return True


@contextmanager
def _inside(other_fd: int, kind: str) -> Iterator[None]:
    """Run the block in the namespace of the descriptor `other_fd`, which is closed afterwards."""
    with ExitStack() as stack:
        stack.callback(os.close, other_fd)
        own_fd = os.open(f"/proc/thread-self/ns/{kind}", os.O_RDONLY)
        stack.callback(os.close, own_fd)
        libc.call("setns", other_fd, 0)
        stack.callback(libc.call, "setns", own_fd, 0)
        yield
