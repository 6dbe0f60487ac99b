"""On one host a connection is a Unix stream pair: no TCP, several times faster."""

from __future__ import annotations

import _socket
import errno
import socket
from collections.abc import Callable
from socket import IPPROTO_TCP, SOCK_STREAM, SOL_SOCKET

from appswitch.linux.sockopt import SO_RCVLOWAT, SO_TIMESTAMPS, SO_ZEROCOPY, TCP_INQ, TCP_MD5SIG, TCP_ULP
from appswitch.peer import handoff
from appswitch.peer.handoff import Note
from appswitch.peer.tcp import RESET_AT_CLOSE
from appswitch.table.ends import UNIX, End, Options
from appswitch.trap import options, sigpipe
from appswitch.trap.program import cookie_of
from appswitch.trap.sockets import SUPPORTED_BY_UNIX, apply_options
from appswitch.trap.transports import tcp
from appswitch.trap.transports.attempt import Attempt

#: Brings the server's end (a descriptor that stays ours) to the server.
Deliver = Callable[[int, Note], None]

#: Options that only TCP can honour: a program that sets one before connect() keeps TCP.
TCP_ONLY = {
    (SOL_SOCKET, SO_ZEROCOPY),
    (SOL_SOCKET, SO_RCVLOWAT),
    (IPPROTO_TCP, TCP_ULP),
    (IPPROTO_TCP, TCP_MD5SIG),
    (IPPROTO_TCP, TCP_INQ),
    *((SOL_SOCKET, name) for name in SO_TIMESTAMPS),
}
_QUICKACK = (IPPROTO_TCP, socket.TCP_QUICKACK)  # not permanent (tcp(7))
_RESET_AT_CLOSE = (socket.SO_LINGER, RESET_AT_CLOSE)


def fits(attempt: Attempt, asked_by_service: str) -> bool:
    """May the socket become a Unix end? Whatever is in doubt stays TCP (docs/transparency.md)."""
    if not attempt.is_native:
        attempt.find_registrations()
        return True  # there is no TCP socket of its own any more
    program, call = attempt.program, attempt.call
    as_good = (
        attempt.worker.buffers.enough
        and asked_by_service != sigpipe.AUTO_TCP
        and not sigpipe.dies_of_sigpipe(call.tid, call.ip)
    )
    if not options.unix_is_wanted(program.options.transport, asked_by_service, as_good):
        return False
    if not TCP_ONLY.isdisjoint(program.touched.get(attempt.cookie, ())):
        return False
    if _RESET_AT_CLOSE in attempt.options_to_copy():
        return False
    return not program.epolls.any or attempt.find_registrations()


def join(attempt: Attempt, deliver: Deliver, note: Note, *, queued: bool = False) -> None:
    """Make a pair, put one end into the caller, have the other delivered, answer. `queued`: into the listener's queue.

    Neither end has a name, so that recvfrom(2) tells none: as over TCP. One that came out of the listener's queue by
    itself would have the listener's.
    """
    worker = attempt.worker
    ours, theirs = _socket.socketpair(socket.AF_UNIX, SOCK_STREAM)
    try:
        worker.buffers.apply(theirs)
        to_server = handoff.reset_unless_accepted(ours, note) if queued else note
        nonblocking = attempt.copy_settings(ours)
        # As connected only once the server has the other end: should this worker die in between, the call is made
        # again, and the next one begins anew.
        end = _put_in(attempt, ours, note)
        if end is None:
            tcp.join(attempt, deliver, note)
            return
        deliver(theirs.fileno(), to_server)
        worker.ends.note_closed(end.cookie, False)
    finally:
        ours.close()
        theirs.close()
    attempt.record_connected("unix")
    _answer(attempt, end, nonblocking)


def carry(options: Options, ours: _socket.socket) -> Options:
    """Set those of a program's options that a Unix socket keeps; returns those that the worker must remember."""
    if options:
        options.pop(_QUICKACK, None)
        apply_options(ours, {key: options.pop(key) for key in SUPPORTED_BY_UNIX.intersection(options)})
    return options


def _put_in(attempt: Attempt, ours: _socket.socket, note: Note) -> End | None:
    """Put the client's end into the caller; None, and nothing is changed, when it stays TCP."""
    worker = attempt.worker
    worker.buffers.apply(ours)
    remembered = carry(attempt.options(), ours)
    # known before the program has it
    end = attempt.register_end(cookie_of(ours), UNIX, note, remembered, in_progress=True, connected=False)
    swapped = False
    try:
        swapped = attempt.swap(ours)
    finally:
        if not swapped:
            worker.ends.forget(end.cookie)
    return end if swapped else None


def _answer(attempt: Attempt, end: End, nonblocking: bool) -> None:
    attempt.worker.counters.add("unix")
    if nonblocking:
        attempt.program.fail(attempt.call, errno.EINPROGRESS)  # so that events come as they do natively
    elif attempt.program.reply(attempt.call):
        end.in_progress = False
    # else the call was cancelled; when it is made again it gets its 0
