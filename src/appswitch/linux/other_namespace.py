"""A stay in another namespace (setns(2)), for root. Sockets that are made there remain there."""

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
def _inside(other: int, kind: str) -> Iterator[None]:
    with ExitStack() as stack:
        stack.callback(os.close, other)
        own = os.open(f"/proc/thread-self/ns/{kind}", os.O_RDONLY)
        stack.callback(os.close, own)
        libc.call("setns", other, 0)
        stack.callback(libc.call, "setns", own, 0)
        yield
