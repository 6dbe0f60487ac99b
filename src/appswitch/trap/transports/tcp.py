"""Connects over TCP on this host, without replacing the caller's socket.

The socket is connected to an *acceptor*, a listener that the worker has in the caller's own namespace. The accepted
socket then goes to the server. Epoll registrations, duplicates and options need no special handling. A `Note` has the
connection's virtual addresses, and `deliver` passes the server's socket to the server.
"""

from __future__ import annotations

import contextlib
import errno
import functools
import socket
from collections.abc import Callable, Iterator
from socket import AF_INET, AF_INET6, IPPROTO_TCP, SO_RCVBUF, SOL_SOCKET, TCP_DEFER_ACCEPT, TCP_QUICKACK

from appswitch.launch.namespace_setup import ACCEPTOR_PORT
from appswitch.linux.sockopt import SO_BUF_LOCK
from appswitch.model.address import is_v4
from appswitch.peer import handoff
from appswitch.peer.handoff import Note
from appswitch.peer.tcp import loopback_pair
from appswitch.table.ends import REMOTE, TCP
from appswitch.trap.program import Borrowed, Failure, cookie_of
from appswitch.trap.transports.attempt import Attempt, loopback_address

_ACCEPT_TIMEOUT_MS = 50
#: With these options the client may delay the last step of the handshake by 200 ms (tcp(7)).
DELAYING = {(IPPROTO_TCP, TCP_QUICKACK), (IPPROTO_TCP, TCP_DEFER_ACCEPT)}


@functools.cache
def acceptor_for(family: int, v4: bool, dual: bool) -> tuple[tuple[int, bool], bytes]:
    """Return an acceptor's key (its family, and `v4`) and sockaddr, for a client's socket of `family`.

    `v4` means that the destination is IPv4, and `dual` that the server listens on IPv6.
    """
    to_v6 = v4 and dual
    acceptor_family = int(AF_INET6 if to_v6 or not v4 else AF_INET)
    return (acceptor_family, v4), loopback_address(family, ACCEPTOR_PORT, v4=v4, to_v6=to_v6)


def connect(attempt: Attempt, deliver: Callable[[int, Note], None], note: Note) -> None:
    """Connect the caller's socket inside its namespace, deliver the accepted socket, and answer with the result."""
    program, call = attempt.program, attempt.call
    key, address = acceptor_for(attempt.family, is_v4(note.server), attempt.dual)
    if (acceptor := program.acceptors.get(key)) is None:
        raise Failure(errno.EADDRNOTAVAIL)
    _drain(acceptor)
    with _window_of(acceptor, attempt.window):
        code = attempt.connect_native(address)
    if code not in (0, errno.EINPROGRESS):
        raise Failure(code)
    if not DELAYING.isdisjoint(program.touched.get(attempt.cookie, ())):
        _acknowledge(attempt.sock)
    if (theirs := _accept_from(acceptor, attempt.sock)) is None:
        raise Failure(errno.ECONNREFUSED)
    with theirs:
        end = attempt.register_end(attempt.cookie, TCP, note, {}, in_progress=False)
        deliver(theirs.fileno(), note._replace(kind=TCP))
    attempt.worker.counters.add("tcp")
    attempt.record_connected("tcp")
    if code:
        program.fail(call, code)
    elif not program.reply(call):
        end.in_progress = True  # the call was interrupted; its restart returns 0


def connect_by_pair(attempt: Attempt, deliver: Callable[[int, Note], None], note: Note) -> None:
    """Connect over the host's loopback, for an already replaced socket whose server cannot take a Unix socket."""
    ours, theirs = loopback_pair()
    with ours, theirs:
        ours.setblocking(True)
        attempt.copy_settings(ours)
        note = note._replace(kind=REMOTE)
        attempt.register_end(cookie_of(ours), REMOTE, note, {}, in_progress=False)
        attempt.exchange(ours)
        deliver(theirs.fileno(), note)
    attempt.record_connected("tcp")
    attempt.program.reply(attempt.call)


@contextlib.contextmanager
def _window_of(acceptor: socket.socket, size: bytes | None) -> Iterator[None]:
    """Offer the window that matches the listener's SO_RCVBUF (`size`), if it has set one.

    Otherwise the client builds segments too large for a later, smaller window, and each waits for the persist timer.
    """
    if size is None:
        yield
        return
    saved = acceptor.getsockopt(SOL_SOCKET, SO_RCVBUF)
    # The value was read back doubled (socket(7)).
    acceptor.setsockopt(SOL_SOCKET, SO_RCVBUF, int.from_bytes(size[:4], "little") // 2)
    try:
        yield
    finally:
        acceptor.setsockopt(SOL_SOCKET, SO_RCVBUF, saved // 2)
        acceptor.setsockopt(SOL_SOCKET, SO_BUF_LOCK, 0)  # re-enable window autotuning


def _acknowledge(sock: Borrowed) -> None:
    """Send the handshake's last ACK now, and restore the program's setting."""
    saved = sock.getsockopt(IPPROTO_TCP, TCP_QUICKACK)
    sock.setsockopt(IPPROTO_TCP, TCP_QUICKACK, 1)
    if not saved:
        sock.setsockopt(IPPROTO_TCP, TCP_QUICKACK, 0)


def _drain(acceptor: socket.socket) -> None:
    """Close any connections to the acceptor that the worker did not make."""
    while True:
        try:
            acceptor.accept()[0].close()
        except OSError:
            return


def _accept_from(acceptor: socket.socket, client: Borrowed) -> socket.socket | None:
    """Accept the peer of `client`, which has just connected to the acceptor. Returns None if it does not arrive."""
    client_port = client.getsockname()[1]
    while handoff.wait_readable(acceptor.fileno(), _ACCEPT_TIMEOUT_MS):
        try:
            sock, address = acceptor.accept()
        except OSError:
            continue
        if address[1] == client_port:
            sock.setblocking(True)
            return sock
        sock.close()
    return None
