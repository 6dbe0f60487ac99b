"""Makes a TCP connection between the caller's socket and an *acceptor*, a listener of the worker in its namespace.

A namespace starts with one acceptor for each address family. All connections to an acceptor share one range of source
ports, whereas natively each server has its own. So when half of the range is taken, or no port is left, the program
moves on to the acceptors of the next *index*, which are created on demand.

The functions return a `Connection`.
"""

import contextlib
import errno
import functools
import select
import socket
import time
from collections.abc import Iterator, Sequence
from socket import (
    AF_INET,
    AF_INET6,
    IPPROTO_IP,
    IPPROTO_IPV6,
    IPPROTO_TCP,
    IPV6_V6ONLY,
    SO_RCVBUF,
    SOL_SOCKET,
    TCP_DEFER_ACCEPT,
    TCP_QUICKACK,
)

from appswitch.launch.namespace_setup import ACCEPTOR_PORT
from appswitch.linux.isolation import other_namespace
from appswitch.linux.sockets import sockaddr, tcp
from appswitch.linux.sockets.sockopt import IP_MINTTL, LOOPBACK_INDEX, SO_BINDTOIFINDEX, SO_BUF_LOCK
from appswitch.linux.sockets.view import View
from appswitch.model.address import is_link_local6, is_loopback, is_v4, pack
from appswitch.peer import handoff
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.trap.addresses import port_range
from appswitch.trap.addresses.link_local import interface_of
from appswitch.trap.program import Borrowed, Failure, TrappedProgram
from appswitch.trap.sockets import DEVICE_OPTIONS, name_of
from appswitch.trap.transports.attempt import Attempt

#: The result of the caller's connect(), which is 0 or EINPROGRESS, and the accepted socket.
Connection = tuple[int, socket.socket]

#: Seconds to wait for a handshake on loopback.
HANDSHAKE_TIMEOUT = 0.05
#: With these options the client may delay the last step of the handshake by 200 ms (tcp(7)).
_DELAYING = {(IPPROTO_TCP, TCP_QUICKACK), (IPPROTO_TCP, TCP_DEFER_ACCEPT)}
#: The client's options that need extra steps, for which the worker's C fast path leaves a connect to Python.
SPECIAL_OPTIONS = _DELAYING | DEVICE_OPTIONS
#: This IP_MINTTL has no effect. It marks the sockets that may be accepted at another port than ACCEPTOR_PORT.
_MARK = 1
#: The indexes of a program's acceptors, which are used in a cycle. If none has a source port left, which takes about
#: 900,000 connections, connect() fails with EADDRNOTAVAIL.
MAX_ACCEPTORS = 32
#: IPv6 has only one loopback address, so its further acceptors take the ports after this one. IANA has reserved most.
_EXTRA_IPV6_PORTS = 224

#: An acceptor's address family, whether it accepts IPv4, and its index.
Key = tuple[int, bool, int]


@functools.cache
def acceptor_for(family: int, v4: bool, dual: bool, index: int) -> tuple[Key, bytes]:
    """Return an acceptor's key and sockaddr, for a client's socket of `family`.

    `v4` means that the destination is IPv4, and `dual` that the server listens on IPv6.
    """
    key = int(AF_INET6 if dual or not v4 else AF_INET), v4, index
    host, port = _name(key)
    return key, sockaddr.encode(family, pack(host), port)


def _name(key: Key) -> tuple[str, int]:
    """Return the address and port of an acceptor. `launch.namespace_setup` creates those of index 0."""
    family, v4, index = key
    if not v4:
        return "::1", _EXTRA_IPV6_PORTS + index if index else ACCEPTOR_PORT
    return f"127.0.{index}.1" if family == AF_INET else f"::ffff:127.0.{index}.2", ACCEPTOR_PORT


def connect(attempt: Attempt, addresses: ConnectionAddresses) -> Connection:
    """Connect the caller's socket to an acceptor of the server's address family. Raises Failure."""
    key, address = acceptor_for(attempt.family, is_v4(addresses.server), attempt.dual, 0)
    if (acceptor := attempt.program.acceptors.get(key)) is None:
        raise Failure(errno.EADDRNOTAVAIL)
    interface = interface_of(attempt.program, attempt.sock)
    if is_link_local6(attempt.bound_address):  # it can reach only its own link
        return _connect_to_spare(attempt, acceptor, attempt.bound_address, interface)
    if interface > LOOPBACK_INDEX:  # the acceptor is not behind that interface
        attempt.sock.setsockopt(SOL_SOCKET, SO_BINDTOIFINDEX, 0)
    if not attempt.bound_port:
        return _connect_from_any_port(attempt, addresses)
    try:
        return _connect_to(attempt, acceptor, address)
    except Failure as failure:
        if failure.errno != errno.EADDRNOTAVAIL:
            raise
    # The caller's port already has a connection to the acceptor, though that leads to another server.
    return _connect_to_spare(attempt, acceptor, name_of(acceptor)[0])


def is_acceptor_connection(sock: View) -> bool:
    """Return whether a connected TCP socket was made with an acceptor, so that its real addresses mean nothing."""
    try:
        names = sock.getpeername()[:2], sock.getsockname()[:2]
    except OSError:  # it has just been reset
        return True
    if any(port == ACCEPTOR_PORT and is_loopback(pack(host.partition("%")[0])) for host, port in names):
        return True
    return sock.getsockopt(IPPROTO_IP, IP_MINTTL) == _MARK


def _connect_from_any_port(attempt: Attempt, addresses: ConnectionAddresses) -> Connection:
    """Connect to the acceptor in use, or to the next one for which the kernel finds a source port."""
    program = attempt.program
    for _ in range(MAX_ACCEPTORS):
        key, address = acceptor_for(attempt.family, is_v4(addresses.server), attempt.dual, program.acceptor_index)
        try:
            connection = _connect_to(attempt, program.acceptors.get(key) or _add_acceptor(program, key), address)
        except Failure as failure:
            if failure.errno != errno.EADDRNOTAVAIL:
                raise
            _use_next_acceptors(program)
        else:
            avoid_crowding(program, attempt.sock.getsockname()[1])
            return connection
    raise Failure(errno.EADDRNOTAVAIL)


def avoid_crowding(program: TrappedProgram, source_port: int) -> None:
    """Move on to the next acceptors if this source port of a new connection shows that half of the range is taken.

    The kernel first tries every port that has the parity of the range's lowest. When those are taken, each connect()
    searches them all in vain, which holds the worker for a millisecond or more.
    """
    if source_port % 2 == program.port_parity:
        return
    with contextlib.suppress(OSError):  # the worker has no descriptor to spare
        program.port_parity = port_range.namespace_bounds(program.port_range())[0] % 2
        if source_port % 2 != program.port_parity:
            _use_next_acceptors(program)


def _use_next_acceptors(program: TrappedProgram) -> None:
    program.acceptor_index = (program.acceptor_index + 1) % MAX_ACCEPTORS


def _add_acceptor(program: TrappedProgram, key: Key) -> socket.socket:
    """Create one of a program's further acceptors. Raises Failure(EADDRNOTAVAIL) if its address is in use."""
    family, v4, _ = key
    acceptor = _new_listener(program.acceptors[family, v4, 0])
    try:
        acceptor.setsockopt(SOL_SOCKET, socket.SO_REUSEADDR, 1)  # connections of an earlier worker may remain
        acceptor.bind(_name(key))
        acceptor.listen()
    except OSError:
        acceptor.close()
        raise Failure(errno.EADDRNOTAVAIL) from None
    program.acceptors[key] = acceptor
    return acceptor


def _new_listener(acceptor: socket.socket) -> socket.socket:
    """Return an unbound socket in the namespace, and of the family, of this acceptor."""
    sock = other_namespace.socket_beside(acceptor.fileno(), acceptor.family)
    sock.setblocking(False)
    tcp.reset_on_close(sock)  # as `TrappedProgram` sets it for the first acceptors
    sock.setsockopt(IPPROTO_IP, IP_MINTTL, _MARK)
    if sock.family == AF_INET6:
        sock.setsockopt(IPPROTO_IPV6, IPV6_V6ONLY, 0)
    return sock


def _connect_to(attempt: Attempt, acceptor: socket.socket, address: bytes) -> Connection:
    drain(acceptor)
    with _window_of(acceptor, attempt.window):
        code = attempt.connect_native(address)
    if code not in (0, errno.EINPROGRESS):
        raise Failure(code)
    if (theirs := accept_peer(attempt, [acceptor])) is None:
        raise Failure(errno.ECONNREFUSED)
    theirs.setsockopt(SOL_SOCKET, socket.SO_LINGER, tcp.END_AT_CLOSE)  # not every use of it is an accept queue
    return code, theirs


def _connect_to_spare(attempt: Attempt, acceptor: socket.socket, host: bytes, scope: int = 0) -> Connection:
    """Connect to a new port at the address `host`, where a spare socket of the acceptor's family listens briefly."""
    spares = attempt.program.spare_acceptors
    if (spare := spares.get(acceptor.family)) is None:
        spare = spares[acceptor.family] = _new_listener(acceptor)
    spare.listen(1)
    try:
        return _connect_to(attempt, spare, sockaddr.encode(attempt.family, host, name_of(spare)[1], scope))
    finally:
        spare.shutdown(socket.SHUT_RDWR)  # this also releases the port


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


def drain(listener: View) -> None:
    """Close any connections in a listener's queue, because the worker did not make them."""
    while handoff.poll_now(listener.fileno()) == select.POLLIN and (accepted := _accept(listener)) is not None:
        accepted[0].close()


def accept_peer(attempt: Attempt, listeners: Sequence[View]) -> socket.socket | None:
    """Accept the peer of the caller's socket, which has just connected to one of `listeners`, and close all others.

    Returns None if it does not arrive.
    """
    if not _DELAYING.isdisjoint(attempt.program.touched.get(attempt.cookie, ())):
        _acknowledge(attempt.sock)
    client, deadline = name_of(attempt.sock), time.monotonic() + HANDSHAKE_TIMEOUT
    by_fd, poll = {listener.fileno(): listener for listener in listeners}, select.poll()
    for fd in by_fd:
        poll.register(fd, select.POLLIN)
    while True:
        remaining = max(0.0, deadline - time.monotonic())
        for fd, events in poll.poll(remaining * 1000):
            if events != select.POLLIN or (accepted := _accept(by_fd[fd])) is None:
                poll.unregister(fd)
            elif accepted[1] == client:
                return accepted[0]
            else:
                accepted[0].close()
        if not remaining:
            return None


def _accept(listener: View) -> tuple[socket.socket, tuple[bytes, int]] | None:
    """Return a blocking socket from the queue of a readable listener and its peer's name, or None after an error."""
    try:
        fd, (host, port, *_) = listener._accept()  # type: ignore[attr-defined]
    except OSError:
        return None
    return socket.socket(fileno=fd), (pack(host.partition("%")[0]), port)


def _acknowledge(sock: Borrowed) -> None:
    """Send the handshake's last ACK now, and restore the program's setting."""
    saved = sock.getsockopt(IPPROTO_TCP, TCP_QUICKACK)
    sock.setsockopt(IPPROTO_TCP, TCP_QUICKACK, 1)
    if not saved:
        sock.setsockopt(IPPROTO_TCP, TCP_QUICKACK, 0)
