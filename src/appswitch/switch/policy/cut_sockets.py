"""Finding the sockets of this host's programs, and ending their connections."""

from __future__ import annotations

import fcntl
import os
import select
import socket
import termios
from collections.abc import Iterable, Iterator
from contextlib import suppress

from appswitch.linux import libc, namespace, pidfd, procfs, program_processes, sock_diag, sockaddr
from appswitch.peer.tcp import has_failed
from appswitch.switch.queries.view import View, ask_programs

Address = tuple[bytes, int]

_UNSPEC = bytes(16)
_SO_PEERNAME = 28


def of_programs(view: View, *, everywhere: bool = False) -> Iterator[socket.socket]:
    """Copies of the sockets that the programs' processes have open, each valid until the next.

    `everywhere`: of all processes outside the switch's network namespace.
    """
    places = set()
    for entry in view.entries:
        with suppress(OSError):
            places.add(namespace.of_socket(entry.diags.queries))
    processes = program_processes.scan()
    for process in processes if everywhere else program_processes.select(processes, places):
        for number in _descriptors(process.thread):
            if (fd := pidfd.copy_of(process.thread, number)) < 0:
                continue
            try:
                sock = socket.socket(fileno=fd)
            except OSError:  # not a socket
                os.close(fd)
                continue
            with sock:
                yield sock


def _descriptors(tid: int) -> Iterable[int]:
    """The numbers that may be sockets."""
    try:
        return procfs.sockets(tid)
    except OSError:
        # The directory of a process that is not dumpable belongs to root, but pidfd_getfd(2) still works.
        return range(sum(program_processes.status_numbers(tid, b"FDSize:")))


def existing(view: View) -> dict[int, Address | None]:
    """The cookies of the sockets that anybody has open; for the host's TCP sockets, with the peer's real address."""
    with sock_diag.open_socket() as netlink:
        found: dict[int, Address | None] = dict.fromkeys(sock_diag.unix_cookies(netlink))
        found.update(sock_diag.tcp_peers(netlink))
    ask_programs(view, view.entries, lambda netlink: found.update(dict.fromkeys(sock_diag.tcp_cookies(netlink))))
    return found


def real_peer(sock: socket.socket) -> Address | None:
    """Unlike getpeername(2), this also answers while the socket is connecting."""
    if sock.family != socket.AF_UNIX:
        with suppress(OSError):
            size = 16 if sock.family == socket.AF_INET else 28
            return sockaddr.decode(sock.getsockopt(socket.SOL_SOCKET, _SO_PEERNAME, size))
    return None


def is_open(sock: socket.socket) -> bool:
    """Whether it is connecting, or can carry data in at least one direction."""
    return not (_reports(sock, select.POLLHUP) if sock.family == socket.AF_UNIX else has_failed(sock))


def peer_has_finished(sock: socket.socket) -> bool:
    return _reports(sock, select.POLLRDHUP)


def has_unread_data(sock: socket.socket) -> bool:
    return any(fcntl.ioctl(sock, termios.FIONREAD, bytes(4)))


def _reports(sock: socket.socket, event: int) -> bool:
    poll = select.poll()
    poll.register(sock, event)
    return any(events & event for _, events in poll.poll(0))


def end(sock: socket.socket, *, discard: bool) -> None:
    """By a reset where there is one: what was cut short must not look complete. Raises OSError.

    `discard`: drop unread data from a Unix socket too.
    """
    try:
        libc.call("connect", sock.fileno(), _UNSPEC, len(_UNSPEC))
    except OSError:
        sock.shutdown(socket.SHUT_RDWR)
        with suppress(OSError):
            while discard and sock.recv(1 << 20, socket.MSG_DONTWAIT):
                pass
