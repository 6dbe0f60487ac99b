"""Holds a TCP or UDP socket open without a descriptor for it, so that `lsof` and `fuser` do not name the holder.

People free a port by killing whatever those tools name. A *wrapper* is a Unix socket in whose queue the socket waits
(SCM_RIGHTS, unix(7)). It can be duplicated and passed on, and the socket stays open for as long as the wrapper does.
Its abstract address has the socket's inode, so that `sockets_of` can still tell who holds a port.

`copy_socket` and `unwrap` also take a plain socket, because the kernel may refuse a wrapper.
"""

import errno
import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from appswitch.linux.libc import closing_fd
from appswitch.linux.network import proc_net
from appswitch.linux.process import procfs
from appswitch.linux.sockets.fd_passing import receive_with_fds, send_with_fds

#: The start of a wrapper's address. The inode follows, and then a random part, so that no other user can take it.
_ADDRESS_PREFIX = "appswitch-wrapper/"


@contextmanager
def _borrowed(fd: int) -> Iterator[socket.socket]:
    sock = socket.socket(fileno=fd)
    try:
        yield sock
    finally:
        sock.detach()


def is_wrapper(fd: int) -> bool:
    with _borrowed(fd) as sock:
        return sock.family == socket.AF_UNIX


@contextmanager
def temporary_wrapper(fd: int) -> Iterator[int]:
    """Yield a wrapper of a plain socket, and close it after the block. If the kernel refuses, yield `fd` itself."""
    with ExitStack() as stack:
        with suppress(OSError):  # too many descriptors are open or in flight, but the port must work nevertheless
            wrapper, sender = map(stack.enter_context, socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET))
            wrapper.bind(f"\0{_ADDRESS_PREFIX}{os.fstat(fd).st_ino}/{os.urandom(8).hex()}")
            send_with_fds(sender, b"\0", [fd])
            fd = wrapper.fileno()
        yield fd


def wrap(fd: int) -> None:
    """Replace the plain socket at this descriptor with a wrapper, unless the kernel refuses."""
    with temporary_wrapper(fd) as wrapper:
        if wrapper != fd:
            os.dup2(wrapper, fd, inheritable=False)


def sockets_of(pid: int) -> set[int]:
    """Return the inodes of the sockets that a process of the switch holds, also in wrappers. Raises OSError."""
    inodes = set(procfs.sockets(pid).values())
    addresses = [address for inode, address in proc_net.unix_paths().items() if inode in inodes]
    numbers = (address.split("/")[1] for address in addresses if address.startswith(f"@{_ADDRESS_PREFIX}"))
    return inodes | {int(number) for number in numbers if number.isdecimal()}


def copy_socket(fd: int) -> int:
    """Return a new descriptor of the socket itself. Raises OSError."""
    if not is_wrapper(fd):
        return os.dup(fd)
    with _borrowed(fd) as wrapper:
        _, fds = receive_with_fds(wrapper, socket.MSG_PEEK | socket.MSG_DONTWAIT, max_fds=1)
    if not fds:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
    return fds[0]


def unwrap(fd: int) -> int:
    """Take ownership of `fd`, and return a descriptor of the socket itself. Raises OSError."""
    if not is_wrapper(fd):
        return fd
    with closing_fd(fd):
        return copy_socket(fd)
