"""Out of the table: a socket of the host's own network, or for a container of its engine's."""

from __future__ import annotations

import _socket
import errno
import fcntl
import os
import select
import socket
import sys
from collections.abc import Callable
from contextlib import nullcontext
from socket import SOCK_STREAM, SOL_SOCKET

from appswitch.linux import links, sockaddr
from appswitch.linux.seccomp import Call
from appswitch.model.address import is_loopback, pack
from appswitch.model.flow import Flow
from appswitch.peer.handoff import Note
from appswitch.table.ends import EGRESS
from appswitch.trap.program import Failure, TrappedProgram, cookie_of
from appswitch.trap.sockets import apply_options
from appswitch.trap.transports.attempt import Attempt, inside, raw_connect
from appswitch.trap.waiting_calls import deadline_of
from appswitch.trap.worker import Worker

#: The events of a socket whose connect() has come to an end.
CONNECTED = select.EPOLLOUT | select.EPOLLERR
_NOBODY_PORT = 0
_SCOPE_AT = 24  # in a struct sockaddr_in6


def join(attempt: Attempt, destination: bytes, port: int, flow: Flow) -> None:
    """Begin the connection on a host's socket, put that into the caller, answer when it stands or fails."""
    worker, program, call = attempt.worker, attempt.program, attempt.call
    with nullcontext() if program.engine is None else program.engine.entered():
        address = _address(attempt.family, destination, port)
        new = _socket.socket(attempt.family, SOCK_STREAM | socket.SOCK_CLOEXEC, 0)
    try:
        if program.identity.uid != os.geteuid():
            os.fchown(new.fileno(), program.identity.uid, -1)  # for rules and services that go by a socket's user
        nonblocking = attempt.dress(new)
        apply_options(new, attempt.options())
        fcntl.fcntl(new.fileno(), fcntl.F_SETFL, os.O_NONBLOCK)
        code = raw_connect(new.fileno(), address)
        if nonblocking or code != errno.EINPROGRESS:
            attempt.record(flow.ended(code))
        if code not in (0, errno.EINPROGRESS):
            raise Failure(code)
        if not nonblocking:
            fcntl.fcntl(new.fileno(), fcntl.F_SETFL, 0)
        attempt.exchange(new)
        real, source_port = new.getsockname()[:2]
        source = program.identity.source_for(destination)
        if program.engine is not None and (program.engine.container.engine_first or is_loopback(destination)):
            source = pack(real.partition("%")[0])
        note = Note(EGRESS, source, source_port, destination, port)
        attempt.remember(cookie_of(new), EGRESS, note, {}, in_progress=False)
        worker.counters.add("egress")
        if nonblocking:
            program.fail(call, errno.EINPROGRESS)
        elif code == 0:
            program.reply(call)
        else:
            wait_established(worker, program, call, os.dup(new.fileno()), lambda end: attempt.record(flow.ended(end)))
    finally:
        new.close()


def _address(family: int, destination: bytes, port: int) -> bytes:
    """For a socket of the host's. The one interface that the program sees stands for all of the host's network."""
    address = sockaddr.encode(family, destination, port)
    try:
        scope = links.scope(destination)
    except OSError as error:
        raise Failure(error.errno or errno.ENETUNREACH) from None
    return address[:_SCOPE_AT] + scope.to_bytes(4, sys.byteorder) if scope else address


def wait_established(
    worker: Worker, program: TrappedProgram, call: Call, fd: int, record: Callable[[int], None] = lambda code: None
) -> None:
    """Park a blocking connect() until the host's socket `fd` (ours to close) is connected or has failed."""
    sock = socket.socket(fileno=fd)
    waiting = worker.pending.park(program, call)
    waiting.at_end(sock.close)
    outcome = errno.ETIMEDOUT  # if the program stops waiting

    def answer() -> None:
        nonlocal outcome
        outcome = sock.getsockopt(SOL_SOCKET, socket.SO_ERROR) or confirm(sock)
        waiting.answer(outcome)

    waiting.at_end(lambda: record(outcome))
    waiting.until(deadline_of(sock, socket.SO_SNDTIMEO), errno.EINPROGRESS)
    # When the call is interrupted, the error, if any, is for whoever asks next.
    waiting.watch(fd, answer, CONNECTED)


def confirm(sock: _socket.socket) -> int:
    """The second connect() that tells the kernel that the first has been waited for; the errno."""
    return raw_connect(sock.fileno(), inside(sock.family, _NOBODY_PORT, v4=sock.family == socket.AF_INET))
