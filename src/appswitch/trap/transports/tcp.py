"""TCP on this host, with nothing replaced: the caller's own socket is connected to an acceptor in its own namespace,
and what is accepted there goes to the server. Epoll registrations, dups and options stay the kernel's own.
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

_LOOPBACK_MS = 50
#: With these the client may hold back the last step of the handshake for 200 ms (tcp(7)).
DELAYING = {(IPPROTO_TCP, TCP_QUICKACK), (IPPROTO_TCP, TCP_DEFER_ACCEPT)}


@functools.cache
def acceptor_for(family: int, v4: bool, dual: bool) -> tuple[tuple[int, bool], bytes]:
    """Its key in Program.acceptors, and its address for a socket of this family.

    `v4`: the destination is of IPv4. `dual`: the server listens on IPv6, and is to get a socket of that family.
    """
    to_v6 = v4 and dual
    return (int(AF_INET6 if to_v6 or not v4 else AF_INET), v4), loopback_address(
        family, ACCEPTOR_PORT, v4=v4, to_v6=to_v6
    )


def join(attempt: Attempt, deliver: Callable[[int, Note], None], note: Note) -> None:
    """Connect the caller's socket inside its namespace, have the accepted end delivered, answer as the kernel did."""
    program, call = attempt.program, attempt.call
    kind, address = acceptor_for(attempt.family, is_v4(note.server), attempt.dual)
    acceptor = program.acceptors.get(kind)
    if acceptor is None:
        raise Failure(errno.EADDRNOTAVAIL)
    _drain(acceptor)
    with _window_of(acceptor, attempt.window):
        code = attempt.connect_native(address)
    if code not in (0, errno.EINPROGRESS):
        raise Failure(code)
    if not DELAYING.isdisjoint(program.touched.get(attempt.cookie, ())):
        _acknowledge(attempt.sock)
    theirs = _accept_from(acceptor, attempt.sock)
    if theirs is None:
        raise Failure(errno.ECONNREFUSED)
    with theirs:
        end = attempt.register_end(attempt.cookie, TCP, note, {}, in_progress=False)
        deliver(theirs.fileno(), note._replace(kind=TCP))
    attempt.worker.counters.add("tcp")
    attempt.record_connected("tcp")
    if code:
        program.fail(call, code)
    elif not program.reply(call):
        end.in_progress = True  # the call was cancelled; when it is made again it gets its 0


def join_by_pair(attempt: Attempt, deliver: Callable[[int, Note], None], note: Note) -> None:
    """For a socket that an earlier connect() has replaced, if the server takes no Unix end: TCP over the host's."""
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
    """Have the handshake offer the window that goes with the listener's SO_RCVBUF, if it was set.

    A client that was offered a large one makes segments that do not fit into a small one afterwards: each waits for
    the persist timer.
    """
    if size is None:
        yield
        return
    before = acceptor.getsockopt(SOL_SOCKET, SO_RCVBUF)
    acceptor.setsockopt(SOL_SOCKET, SO_RCVBUF, int.from_bytes(size[:4], "little") // 2)  # told twice (socket(7))
    try:
        yield
    finally:
        acceptor.setsockopt(SOL_SOCKET, SO_RCVBUF, before // 2)
        acceptor.setsockopt(SOL_SOCKET, SO_BUF_LOCK, 0)  # else windows would not grow any more


def _acknowledge(sock: Borrowed) -> None:
    before = sock.getsockopt(IPPROTO_TCP, TCP_QUICKACK)
    sock.setsockopt(IPPROTO_TCP, TCP_QUICKACK, 1)
    if not before:
        sock.setsockopt(IPPROTO_TCP, TCP_QUICKACK, 0)


def _drain(acceptor: socket.socket) -> None:
    """Whatever came to the acceptor without us is not ours to serve."""
    while True:
        try:
            acceptor.accept()[0].close()
        except OSError:
            return


def _accept_from(acceptor: socket.socket, client: Borrowed) -> socket.socket | None:
    """The other end of `client`, which has just been connected to the acceptor."""
    ours = client.getsockname()[1]
    while handoff.wait_readable(acceptor.fileno(), _LOOPBACK_MS):
        try:
            sock, address = acceptor.accept()
        except OSError:
            continue
        if address[1] == ours:
            sock.setblocking(True)
            return sock
        sock.close()
    return None
