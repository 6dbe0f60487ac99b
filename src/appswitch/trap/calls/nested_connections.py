"""Connections in network namespaces that the program made itself (see `nested`): calls that may wait.

The worker tries them without waiting, and again when the socket is ready.
"""

from __future__ import annotations

import contextlib
import ctypes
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
from appswitch.linux import libc, pidfd, sockaddr
from appswitch.linux.seccomp import Call
from appswitch.linux.sockopt import SO_ACCEPTCONN, SO_PROTOCOL
from appswitch.peer import handoff
from appswitch.trap.calls.listen import SHORTEST
from appswitch.trap.calls.nested import answer, given_address, int_of, make, value_of
from appswitch.trap.program import Borrowed, Failure, TrappedProgram, as_int, cookie_of
from appswitch.trap.transports.attempt import raw_connect
from appswitch.trap.waiting_calls import deadline_of
from appswitch.trap.worker import Worker

_ACCEPT_FLAGS = int(socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
_UNSPEC = bytes(2)
_GONE = (errno.ENOENT, errno.ESRCH, errno.EINPROGRESS)
_UNDER_WAY = (errno.EINPROGRESS, errno.EALREADY)


def connect(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed, deadline: float | None = None) -> None:
    raw, fd = given_address(program, call), sock.fileno()
    if raw[:2] == _UNSPEC or sock.getsockopt(SOL_SOCKET, SO_PROTOCOL) != IPPROTO_TCP:
        code = raw_connect(fd, raw)  # does not wait
    else:
        code = _connect_at_once(sock, raw)
        if code in _UNDER_WAY and not _is_nonblocking(sock):
            code = _connect_at_once(sock, raw)  # to a neighbour it stands already: this one says so
            if code in _UNDER_WAY:
                _wait(worker, program, call, sock, _STANDS, connect, deadline)
                return
    if code:
        raise Failure(code)
    program.reply(call)


def _connect_at_once(sock: Borrowed, raw: bytes) -> int:
    """Begin a connection, or ask after it, without waiting and without touching O_NONBLOCK; the errno."""
    flags = MSG_FASTOPEN | socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL
    try:
        libc.call("sendto", sock.fileno(), b"", 0, flags, raw, len(raw))
    except OSError as error:
        if error.errno != errno.EOPNOTSUPP:
            return error.errno or errno.EINVAL
        with _briefly(sock, socket.SO_SNDTIMEO):  # net.ipv4.tcp_fastopen is off there
            return raw_connect(sock.fileno(), raw)
    return 0


def listen(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed) -> None:
    make("listen", sock.fileno(), as_int(call.a1))
    program.reply(call)


def accept(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed) -> None:
    _accept(worker, program, call, sock, flags=0)


def accept4(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed) -> None:
    _accept(worker, program, call, sock, flags=as_int(call.a3))


def _accept(
    worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed, deadline: float | None = None, *, flags: int
) -> None:
    if flags & ~_ACCEPT_FLAGS:
        raise Failure(errno.EINVAL)
    untaken = program.undelivered.pop(cookie_of(sock), None)
    if untaken is None:
        if sock.getsockopt(SOL_SOCKET, SO_ACCEPTCONN) and not handoff.poll_now(sock.fileno()):
            if _is_nonblocking(sock):
                raise Failure(errno.EAGAIN)
            _wait(worker, program, call, sock, _ARRIVES, partial(_accept, flags=flags), deadline)
            return
        with _briefly(sock, socket.SO_RCVTIMEO):  # another worker's program may have the listener, too
            untaken = _accept_now(sock.fileno())
    end, address = untaken
    if call.a1:
        try:
            program.write_sized(call, call.a1, call.a2, address)
        except FileNotFoundError:  # interrupted: it is for the next call
            program.undelivered[cookie_of(sock)] = untaken
            return
        except (Failure, OSError):
            os.close(end)  # as the kernel does
            raise
    fcntl.fcntl(end, fcntl.F_SETFL, os.O_NONBLOCK if flags & socket.SOCK_NONBLOCK else 0)
    try:
        program.hand_over(call, end, bool(flags & socket.SOCK_CLOEXEC))
    except OSError as error:
        program.undelivered[cookie_of(sock)] = untaken
        if error.errno not in _GONE:
            raise Failure(errno.EMFILE) from None
    else:
        os.close(end)


def _accept_now(listener: int) -> tuple[int, bytes]:
    """The next connection of a queue, and whose it is."""
    raw, size = ctypes.create_string_buffer(sockaddr.LARGEST), int_of(sockaddr.LARGEST)
    return make("accept4", listener, raw, size, socket.SOCK_CLOEXEC), raw.raw[: value_of(size)]


# calls that wait --------------------------------------------------------------------------------------


class _Until(NamedTuple):
    """What a call waits for: the socket's events, the option that limits it, and the error when that is over."""

    events: int
    option: int
    late: int


_ARRIVES = _Until(select.EPOLLIN, socket.SO_RCVTIMEO, errno.EAGAIN)
_STANDS = _Until(select.EPOLLOUT, socket.SO_SNDTIMEO, errno.EINPROGRESS)


def _wait(
    worker: Worker,
    program: TrappedProgram,
    call: Call,
    sock: Borrowed,
    until: _Until,
    native: Callable[..., None],
    deadline: float | None,
) -> None:
    """Park the call until its socket is ready or its thread has ended, then make it again.

    An epoll holds no file open: should the program close the socket, it is closed.
    """
    if deadline is None:
        deadline = deadline_of(sock, until.option)
    again = partial(worker.handle, partial(answer, partial(native, deadline=deadline)), program, call)
    with contextlib.ExitStack() as made:
        ready = made.enter_context(select.epoll())
        ready.register(sock.fileno(), until.events)
        thread = pidfd.open_thread(call.tid)
        made.callback(os.close, thread)
        ready.register(thread, select.EPOLLIN)
        waiting = worker.pending.park(program, call)
        waiting.at_end(made.pop_all().close)
    waiting.until(deadline, until.late)
    waiting.watch(ready.fileno(), lambda: waiting.resume(again))


def _is_nonblocking(sock: Borrowed) -> bool:
    return bool(fcntl.fcntl(sock.fileno(), fcntl.F_GETFL) & os.O_NONBLOCK)


@contextlib.contextmanager
def _briefly(sock: Borrowed, option: int) -> Iterator[None]:
    """Have what could wait on the socket wait for no longer than a tick."""
    before: bytes = sock.getsockopt(SOL_SOCKET, option, len(SHORTEST))
    sock.setsockopt(SOL_SOCKET, option, SHORTEST)
    try:
        yield
    finally:
        sock.setsockopt(SOL_SOCKET, option, before)
