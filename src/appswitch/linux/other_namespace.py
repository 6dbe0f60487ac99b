"""Context managers that move this thread into another namespace temporarily (setns(2)). They need root.

Sockets that are opened inside the block stay in that namespace.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager

from appswitch.linux import libc
from appswitch.linux.capabilities import SIOCGSKNS


def of_process(pid: int, kind: str = "net") -> AbstractContextManager[None]:
    return _inside(os.open(f"/proc/{pid}/ns/{kind}", os.O_RDONLY), kind)


def of_file(path: str) -> AbstractContextManager[None]:
    return _inside(os.open(path, os.O_RDONLY), "net")


def of_socket(fd: int) -> AbstractContextManager[None]:
    return _inside(fcntl.ioctl(fd, SIOCGSKNS), "net")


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
