"""Carries out a trapped connect() between two programs of one host with a Unix pair, under `--transport unix`.

This is the paper's transport. It is faster than TCP for small messages, but programs can tell the two apart.

docs/reference/differences.md has the common differences from TCP, and rare-differences.md beside it has the others.

Even with `--transport unix`, a connection is TCP if the client's socket cannot be replaced by a Unix socket:

- The socket is shared with another process.
- It has an IPv6 link-local address.
- It has `SO_LINGER {1, 0}`, `SO_ZEROCOPY`, `SO_RCVLOWAT`, `SO_TIMESTAMP…`, `TCP_INQ` or `TCP_ULP` set.
- It is in an epoll with `EPOLLONESHOT`, and has already fired.
"""

import _socket
import errno
import socket
from collections.abc import Callable
from socket import IPPROTO_TCP, SOCK_STREAM, SOL_SOCKET

from appswitch.linux.sockets.sockopt import SO_RCVLOWAT, SO_TIMESTAMPS, SO_ZEROCOPY, TCP_INQ, TCP_ULP
from appswitch.linux.sockets.tcp import RESET_AT_CLOSE
from appswitch.peer import handoff
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.table.connections.ends import UNIX, Options, SocketRecord
from appswitch.trap import options
from appswitch.trap.program import cookie_of
from appswitch.trap.sockets import SUPPORTED_BY_UNIX, apply_options
from appswitch.trap.transports import tcp
from appswitch.trap.transports.attempt import Attempt

#: Passes the server's socket to the server. The caller keeps the descriptor.
Deliver = Callable[[int, ConnectionAddresses], None]

#: Only TCP supports these options. A program that sets one before connect() keeps its TCP socket.
TCP_ONLY = {
    (SOL_SOCKET, SO_ZEROCOPY),
    (SOL_SOCKET, SO_RCVLOWAT),
    (IPPROTO_TCP, TCP_ULP),
    (IPPROTO_TCP, TCP_INQ),
    *((SOL_SOCKET, name) for name in SO_TIMESTAMPS),
}
_QUICKACK = (IPPROTO_TCP, socket.TCP_QUICKACK)  # this option is not permanent (tcp(7))
_RESET_AT_CLOSE = (socket.SO_LINGER, RESET_AT_CLOSE)


def is_possible(attempt: Attempt, service_transport: str) -> bool:
    """Return whether a side asks for a Unix pair, and a Unix socket can replace the caller's."""
    program = attempt.program
    if not options.unix_is_wanted(program.options.transport, service_transport):
        return False
    if not attempt.is_native:
        attempt.find_registrations()
        return True  # its own TCP socket was already replaced
    if attempt.scope and attempt.is_to_itself:
        return False  # only a TCP socket remembers the interface of a link-local address
    if not TCP_ONLY.isdisjoint(program.touched.get(attempt.cookie, ())):
        return False
    if _RESET_AT_CLOSE in attempt.options_to_copy():
        return False
    return not program.epolls.any or attempt.find_registrations()


def connect(attempt: Attempt, deliver: Deliver, addresses: ConnectionAddresses, *, queued: bool = False) -> None:
    """Create a pair, install `ours` in the caller, deliver `theirs` (to the accept queue if `queued`), and answer.

    Both are nameless, so recvfrom(2) reports no name, as over TCP. An accepted socket would have its listener's name.
    """
    worker = attempt.worker
    ours, theirs = _socket.socketpair(socket.AF_UNIX, SOCK_STREAM)
    try:
        worker.buffers.apply(theirs)
        to_server = handoff.reset_unless_accepted(ours, addresses) if queued else addresses
        nonblocking = attempt.copy_settings(ours)
        # The end counts as connected only once the server has its peer. If this worker dies in between, the call is
        # repeated, and the next worker starts over.
        if (end := _install(attempt, ours, addresses)) is None:
            tcp.connect(attempt, deliver, addresses)
            return
        deliver(theirs.fileno(), to_server)
        worker.ends.persist_closed(end.cookie, False)
    finally:
        ours.close()
        theirs.close()
    attempt.record_connected("unix")
    worker.counters.add("unix")
    if nonblocking:
        attempt.program.answer(attempt.call, errno.EINPROGRESS)  # so that the program gets the same events as natively
    else:
        attempt.program.reply(attempt.call)
        end.in_progress = False


def copy_options(options: Options, ours: _socket.socket) -> Options:
    """Set those of a program's options that a Unix socket supports, and return the ones to emulate."""
    if options:
        options.pop(_QUICKACK, None)
        apply_options(ours, {key: options.pop(key) for key in SUPPORTED_BY_UNIX.intersection(options)})
    return options


def _install(attempt: Attempt, ours: _socket.socket, addresses: ConnectionAddresses) -> SocketRecord | None:
    """Install the client's end in the caller. Returns None, and changes nothing, if the socket must stay TCP."""
    worker = attempt.worker
    worker.buffers.apply(ours)
    emulated = copy_options(attempt.options(), ours)
    # Record the socket and its virtual addresses (`addresses`) before the program has it.
    end = attempt.register_end(cookie_of(ours), UNIX, addresses, emulated, in_progress=True, connected=False, sock=ours)
    swapped = False
    try:
        swapped = attempt.swap(ours)
    finally:
        if not swapped:
            worker.ends.forget(end.cookie)
    return end if swapped else None
