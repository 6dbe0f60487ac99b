"""Works in another namespace temporarily (setns(2)). Sockets that are opened there stay in that namespace.

The context managers move this thread, and need root. `call_beside` also serves the user who owns the namespace.
"""

import errno
import fcntl
import os
import socket
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager

from appswitch.linux import libc
from appswitch.linux.process import child
from appswitch.linux.process.capabilities import NS_GET_USERNS, SIOCGSKNS

_TUNGETDEVNETNS = 0x54E3
#: Seconds for the child of `call_beside`, which a process in that namespace may stop.
_CHILD_TIMEOUT = 30.0


def of_process(pid: int, kind: str = "net") -> AbstractContextManager[None]:
    return _inside(os.open(f"/proc/{pid}/ns/{kind}", os.O_RDONLY), kind)


def of_file(path: str) -> AbstractContextManager[None]:
    return _inside(os.open(path, os.O_RDONLY), "net")


def of_socket(fd: int) -> AbstractContextManager[None]:
    return _inside(fcntl.ioctl(fd, SIOCGSKNS), "net")


def of_tun(fd: int) -> AbstractContextManager[None]:
    return _inside(fcntl.ioctl(fd, _TUNGETDEVNETNS), "net")


def socket_beside(fd: int, family: int, kind: int = socket.SOCK_STREAM, protocol: int = 0) -> socket.socket:
    """Return a new socket in the network namespace of the socket `fd`. Raises OSError."""
    [created] = call_beside(fd, lambda: child.ChildResult(fds=[socket.socket(family, kind, protocol).detach()])).fds
    return socket.socket(fileno=created)


def call_beside(fd: int, work: child.Work) -> child.ChildResult:
    """Return the result of `work` in the network namespace of the socket `fd`. Raises OSError.

    For an ordinary user, a child process does the work. That must first enter the user namespace, and could not return.
    """
    if _can_return():
        with of_socket(fd):
            return work()

    def enter_and_work() -> child.ChildResult:
        try:
            try:
                os.setns(network)
            except PermissionError:
                os.setns(fcntl.ioctl(network, NS_GET_USERNS))
                os.setns(network)
            data, fds = work()
        except OSError as error:
            return child.ChildResult(bytes([error.errno or errno.EIO]))
        return child.ChildResult(b"\0" + data, fds)

    with libc.closing_fd(fcntl.ioctl(fd, SIOCGSKNS)) as network:
        try:
            data, fds = child.run("the child process", enter_and_work, _CHILD_TIMEOUT)
        except child.ChildFailed as failure:
            raise OSError(errno.ECHILD, f"cannot work in another network namespace ({failure.description})") from None
    if code := data[0]:
        raise OSError(code, f"cannot work in another network namespace ({os.strerror(code)})")
    return child.ChildResult(data[1:], fds)


def _can_return() -> bool:
    """Return whether this thread may enter the network namespace that it is in."""
    with libc.closing_fd(os.open("/proc/thread-self/ns/net", os.O_RDONLY)) as own:
        try:
            os.setns(own)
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
        os.setns(other_fd)
        stack.callback(os.setns, own_fd)
        yield
