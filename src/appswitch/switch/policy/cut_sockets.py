"""Finds the sockets that this host's programs have open, and aborts their connections through pidfd_getfd(2) copies."""

import glob
import os
import select
import socket
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress

from appswitch.linux import libc
from appswitch.linux.isolation import namespace
from appswitch.linux.process import pidfd, procfs, program_processes
from appswitch.linux.sockets import sock_diag, sockaddr
from appswitch.linux.sockets.tcp import has_failed
from appswitch.switch.queries.view import View, for_each_diag_socket
from appswitch.switch.registry import ProgramEntry
from appswitch.table.connections.ends import SocketRecord, read_ends
from appswitch.trap.program import cookie_of

Address = tuple[bytes, int]

_AF_UNSPEC_ADDRESS = bytes(16)  # connecting a TCP socket to it resets its connection
_SO_PEERNAME = 28


def recorded_ends(view: View) -> list[SocketRecord]:
    """Return what the workers have recorded about their programs' connections. Some may be closed by now."""
    return [end for path in glob.glob(f"{glob.escape(view.run_dir.state)}/ends-*") for end in read_ends(path)]


def program_sockets(entries: Iterable[ProgramEntry], *, everywhere: bool = False) -> Iterator[socket.socket]:
    """Yield a short-lived copy of each socket of the programs, or with `everywhere` of any other network namespace."""
    namespaces = set()
    for entry in entries:
        with suppress(OSError):
            namespaces.add(namespace.of_socket(entry.diags.queries))
    processes = program_processes.scan()
    for process in processes if everywhere else program_processes.select(processes, namespaces):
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
    """Return the descriptor numbers of a thread that may be sockets."""
    try:
        return procfs.sockets(tid)
    except OSError:
        # The directory of a process that is not dumpable belongs to root, but pidfd_getfd(2) still works.
        return range(sum(program_processes.status_numbers(tid, b"FDSize:")))


def open_cookies(view: View) -> dict[int, Address | None]:
    """Map the cookie of every open socket to its real peer address if it is a TCP socket of the host, else to None."""
    with sock_diag.open_socket() as netlink:
        cookies: dict[int, Address | None] = dict.fromkeys(sock_diag.unix_cookies(netlink))
        cookies.update(sock_diag.tcp_peers(netlink))
    for_each_diag_socket(
        view, view.entries, lambda netlink: cookies.update(dict.fromkeys(sock_diag.tcp_cookies(netlink)))
    )
    return cookies


def real_peer(sock: socket.socket) -> Address | None:
    """Return the peer address of an IP socket. Unlike getpeername(2), this also works while it is connecting."""
    if sock.family != socket.AF_UNIX:
        with suppress(OSError):
            size = 16 if sock.family == socket.AF_INET else 28  # of sockaddr_in or sockaddr_in6
            return sockaddr.decode(sock.getsockopt(socket.SOL_SOCKET, _SO_PEERNAME, size))
    return None


def is_open(sock: socket.socket) -> bool:
    """Return whether the socket is connecting, or can carry data in at least one direction."""
    return not (_has_poll_event(sock, select.POLLHUP) if sock.family == socket.AF_UNIX else has_failed(sock))


def peer_has_finished(sock: socket.socket) -> bool:
    return _has_poll_event(sock, select.POLLRDHUP)


def _has_poll_event(sock: socket.socket, event: int) -> bool:
    poll = select.poll()
    poll.register(sock, event)
    return any(events & event for _, events in poll.poll(0))


def abort_all(entries: Iterable[ProgramEntry], cookies: Collection[int]) -> int:
    """Abort the programs' open connections whose sockets have these cookies, and return their number."""
    count = 0
    for sock in program_sockets(entries) if cookies else ():
        if cookie_of(sock) in cookies and is_open(sock):
            with suppress(OSError):  # the connection has closed in the meantime
                abort(sock, discard=False)
                count += 1
    return count


def abort(sock: socket.socket, *, discard: bool) -> None:
    """Reset the connection, so that cut data does not look complete. `discard` drops unread data. Raises OSError."""
    try:
        libc.call("connect", sock.fileno(), _AF_UNSPEC_ADDRESS, len(_AF_UNSPEC_ADDRESS))
    except OSError:  # a Unix socket cannot be reset
        sock.shutdown(socket.SHUT_RDWR)
        with suppress(OSError):
            while discard and sock.recv(1 << 20, socket.MSG_DONTWAIT):
                pass
