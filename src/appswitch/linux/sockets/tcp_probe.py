"""Sends one keepalive probe on idle TCP connections that other processes hold.

The peer's kernel acknowledges a probe if it has the connection, and otherwise answers with a reset. No system call
sends one, so keepalive is turned on for a moment. No copy of a socket is kept meanwhile, because that would keep it in
its process's epolls after a close.
"""

import _socket
import socket
import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from functools import partial
from socket import IPPROTO_TCP, SO_KEEPALIVE, SOL_SOCKET, TCP_KEEPIDLE
from typing import NamedTuple

from appswitch.linux.process import child
from appswitch.linux.sockets import foreign_sockets

#: The least value of TCP_KEEPIDLE. A connection that has been idle for that many seconds is probed at once.
MIN_IDLE = 1
#: Seconds that the kernel's timers get to send the probes.
_TIMER_DELAY = 0.1
_MAX_UNANSWERED = 4
_PROBES_OFFSET = 3  # tcpi_probes of struct tcp_info


class _Keepalive(NamedTuple):
    enabled: int
    idle: int


def probe_all(inodes: Collection[int]) -> None:
    """Probe the sockets with these inodes, and restore their options. This blocks, and may raise OSError.

    A child does the work, so that the options are restored even if the caller is killed, as a router is at an upgrade.
    """
    if not inodes:
        return
    try:
        child.run("the probe of idle connections", partial(_probe_and_restore, inodes), keep=())
    except child.ChildFailed as failure:
        failure.print()


def _probe_and_restore(inodes: Collection[int]) -> child.ChildResult:
    saved: dict[int, _Keepalive] = {}

    def start(inode: int, fd: int) -> None:
        with _socket_at(fd) as sock:
            before = _keepalive(sock)
            if before != (1, MIN_IDLE) and _may_probe(sock):  # those may be the values of a probe that is under way
                sock.setsockopt(IPPROTO_TCP, TCP_KEEPIDLE, MIN_IDLE)
                saved[inode] = before
                sock.setsockopt(SOL_SOCKET, SO_KEEPALIVE, 1)
                sock.setsockopt(IPPROTO_TCP, TCP_KEEPIDLE, MIN_IDLE)  # only this counts the time already spent idle

    def restore(inode: int, fd: int) -> None:
        with _socket_at(fd) as sock:
            if _keepalive(sock) == (1, MIN_IDLE):  # otherwise the process has just set its own values
                sock.setsockopt(SOL_SOCKET, SO_KEEPALIVE, saved[inode].enabled)
            if _keepalive(sock).idle == MIN_IDLE:
                sock.setsockopt(IPPROTO_TCP, TCP_KEEPIDLE, saved[inode].idle)

    try:
        foreign_sockets.for_each(inodes, start)
    finally:
        remaining = set(saved)
        for _ in range(2):  # a socket may be on its way to another process
            if remaining:
                time.sleep(_TIMER_DELAY)
                remaining = foreign_sockets.for_each(remaining, restore)
    return child.ChildResult()


def _keepalive(sock: _socket.socket) -> _Keepalive:
    return _Keepalive(sock.getsockopt(SOL_SOCKET, SO_KEEPALIVE), sock.getsockopt(IPPROTO_TCP, TCP_KEEPIDLE))


def _may_probe(sock: _socket.socket) -> bool:
    """Return whether another probe is safe. After unanswered ones, the kernel may give the connection up instead."""
    if not (unanswered := sock.getsockopt(IPPROTO_TCP, socket.TCP_INFO, _PROBES_OFFSET + 1)[_PROBES_OFFSET]):
        return True
    if sock.getsockopt(SOL_SOCKET, SO_KEEPALIVE) or sock.getsockopt(IPPROTO_TCP, socket.TCP_USER_TIMEOUT):
        return False
    return bool(unanswered < min(_MAX_UNANSWERED, sock.getsockopt(IPPROTO_TCP, socket.TCP_KEEPCNT) - 1))


@contextmanager
def _socket_at(fd: int) -> Iterator[_socket.socket]:
    sock = _socket.socket(socket.AF_INET, socket.SOCK_STREAM, 0, fd)  # the real family does not matter here
    try:
        yield sock
    finally:
        sock.detach()
