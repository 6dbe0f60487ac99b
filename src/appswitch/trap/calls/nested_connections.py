"""Handles connect(), listen() and accept() in a network namespace that the program made itself, without blocking."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import select
import socket
from collections.abc import Callable, Iterator
from functools import partial
from socket import IPPROTO_TCP, SOL_SOCKET
from typing import NamedTuple

from appswitch.launch.filter import MSG_FASTOPEN
from appswitch.linux import libc, pidfd
from appswitch.linux.seccomp import Call
from appswitch.linux.sockopt import SO_ACCEPTCONN, SO_PROTOCOL
from appswitch.peer import handoff
from appswitch.trap.calls.accept import CANCELLED, VALID_FLAGS, flags_of
from appswitch.trap.calls.listen import MIN_TIMEOUT
from appswitch.trap.calls.nested import answer, call_for_address, call_libc, read_address
from appswitch.trap.program import Borrowed, Failure, TrappedProgram, as_int, cookie_of
from appswitch.trap.transports.attempt import raw_connect
from appswitch.trap.waiting_calls import deadline_of
from appswitch.trap.worker import Worker

_UNSPEC = bytes(2)
_IN_PROGRESS = (errno.EINPROGRESS, errno.EALREADY)


def connect(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed, deadline: float | None = None) -> None:
    raw, fd = read_address(program, call), sock.fileno()
    if raw[:2] == _UNSPEC or sock.getsockopt(SOL_SOCKET, SO_PROTOCOL) != IPPROTO_TCP:
        code = raw_connect(fd, raw)  # this never blocks
    else:
        code = _connect_nonblocking(sock, raw)
        if code in _IN_PROGRESS and os.get_blocking(fd):
            code = _connect_nonblocking(sock, raw)  # a second call reports a local connection, established by now
            if code in _IN_PROGRESS:
                _wait(worker, program, call, sock, _CONNECTED, connect, deadline)
                return
    if code:
        raise Failure(code)
    program.reply(call)


def _connect_nonblocking(sock: Borrowed, raw: bytes) -> int:
    """Start or check a connection without blocking, and without changing O_NONBLOCK. Returns the errno, or 0."""
    flags = MSG_FASTOPEN | socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL
    try:
        libc.call("sendto", sock.fileno(), b"", 0, flags, raw, len(raw))
    except OSError as error:
        if error.errno != errno.EOPNOTSUPP:
            return error.errno or errno.EINVAL
        with _with_min_timeout(sock, socket.SO_SNDTIMEO):  # net.ipv4.tcp_fastopen is off in that namespace
            return raw_connect(sock.fileno(), raw)
    return 0


def listen(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed) -> None:
    call_libc("listen", sock.fileno(), as_int(call.a1))
    program.reply(call)


def accept(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed, deadline: float | None = None) -> None:
    flags = flags_of(call)
    if flags & ~VALID_FLAGS:
        raise Failure(errno.EINVAL)
    accepted = program.undelivered.pop(cookie_of(sock), None)
    if accepted is None:
        if sock.getsockopt(SOL_SOCKET, SO_ACCEPTCONN) and not handoff.poll_now(sock.fileno()):
            if not os.get_blocking(sock.fileno()):
                raise Failure(errno.EAGAIN)
            _wait(worker, program, call, sock, _ACCEPTABLE, accept, deadline)
            return
        with _with_min_timeout(sock, socket.SO_RCVTIMEO):  # a program of another worker may share the listener
            accepted = call_for_address("accept4", sock.fileno(), socket.SOCK_CLOEXEC)
    connection_fd, address = accepted
    if call.a1:
        try:
            program.write_sized(call, call.a1, call.a2, address)
        except FileNotFoundError:  # the call was interrupted, so the next one gets the connection
            program.undelivered[cookie_of(sock)] = accepted
            return
        except (Failure, OSError):
            os.close(connection_fd)  # the kernel drops the connection too
            raise
    fcntl.fcntl(connection_fd, fcntl.F_SETFL, os.O_NONBLOCK if flags & socket.SOCK_NONBLOCK else 0)
    try:
        program.hand_over(call, connection_fd, bool(flags & socket.SOCK_CLOEXEC))
    except OSError as error:
        program.undelivered[cookie_of(sock)] = accepted
        if error.errno not in CANCELLED:
            raise Failure(errno.EMFILE) from None
    else:
        os.close(connection_fd)


# blocked calls ----------------------------------------------------------------------------------------


class _WaitCondition(NamedTuple):
    """What a blocked call waits for: the socket's events, the option with its timeout, and the errno on timeout."""

    events: int
    option: int
    timeout_error: int


_ACCEPTABLE = _WaitCondition(select.EPOLLIN, socket.SO_RCVTIMEO, errno.EAGAIN)
_CONNECTED = _WaitCondition(select.EPOLLOUT, socket.SO_SNDTIMEO, errno.EINPROGRESS)


def _wait(
    worker: Worker,
    program: TrappedProgram,
    call: Call,
    sock: Borrowed,
    condition: _WaitCondition,
    handler: Callable[..., None],
    deadline: float | None,
) -> None:
    """Retry `handler` once the socket is ready or the thread exits. An epoll does not keep the socket open."""
    if deadline is None:
        deadline = deadline_of(sock, condition.option)
    retry = partial(worker.handle, partial(answer, partial(handler, deadline=deadline)), program, call)
    with contextlib.ExitStack() as cleanup:
        ready = cleanup.enter_context(select.epoll())
        ready.register(sock.fileno(), condition.events)
        thread = pidfd.open_thread(call.tid)
        cleanup.callback(os.close, thread)
        ready.register(thread, select.EPOLLIN)
        waiting = worker.pending.park(program, call)
        waiting.at_end(cleanup.pop_all().close)
    waiting.until(deadline, condition.timeout_error)
    waiting.watch(ready.fileno(), lambda: waiting.resume(retry))


@contextlib.contextmanager
def _with_min_timeout(sock: Borrowed, option: int) -> Iterator[None]:
    """Limit blocking calls on the socket to one kernel tick, inside the `with` statement."""
    saved: bytes = sock.getsockopt(SOL_SOCKET, option, len(MIN_TIMEOUT))
    sock.setsockopt(SOL_SOCKET, option, MIN_TIMEOUT)
    try:
        yield
    finally:
        sock.setsockopt(SOL_SOCKET, option, saved)
