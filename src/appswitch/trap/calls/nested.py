"""Handles calls on sockets of a nested namespace, which the program created itself. No policy applies there.

The worker makes each call on a copy of the caller's socket. It never lets the kernel continue the call, because the
descriptor could be swapped meanwhile. A call that would block is parked, and retried when its socket is ready.
"""

import contextlib
import ctypes
import errno
import fcntl
import os
import select
import socket
from collections.abc import Callable, Iterator
from functools import partial
from socket import AF_INET, AF_INET6, IPPROTO_IP, IPPROTO_IPV6, IPPROTO_TCP, SO_DOMAIN, SOL_SOCKET
from typing import NamedTuple

from appswitch.launch.filter import MSG_FASTOPEN
from appswitch.linux import libc
from appswitch.linux.process import capabilities, pidfd
from appswitch.linux.sockets import sockaddr
from appswitch.linux.sockets.sockopt import SO_ACCEPTCONN, SO_PROTOCOL, SO_RCVBUFFORCE, SO_SNDBUFFORCE
from appswitch.linux.syscalls.seccomp import Call
from appswitch.peer import handoff
from appswitch.trap.answering import new_descriptors
from appswitch.trap.answering.waiting_calls import deadline_of
from appswitch.trap.calls import landlock, restarts
from appswitch.trap.calls.accept import VALID_FLAGS, flags_of
from appswitch.trap.calls.options import REUSEPORT, is_netfilter
from appswitch.trap.inspection.namespaces import NestedNamespace, is_nested
from appswitch.trap.listeners.listener_options import MIN_TIMEOUT
from appswitch.trap.option_oracle import MAX_OPTION_SIZE, acting_as
from appswitch.trap.program import Borrowed, Failure, TrappedProgram, as_int, cookie_of
from appswitch.trap.sockets import name_of
from appswitch.trap.transports.attempt import raw_connect
from appswitch.trap.worker import Handler, Worker

NestedHandler = Callable[[Worker, TrappedProgram, Call, Borrowed], None]

#: Lower ports need a privilege. This is the default ip_unprivileged_port_start of a new namespace.
_FIRST_UNPRIVILEGED_PORT = 1024
#: Options that need CAP_NET_ADMIN: IP_IPSEC_POLICY, IP_XFRM_POLICY, IP_TRANSPARENT, their IPv6 versions, TCP_REPAIR.
_PRIVILEGED = {
    (SOL_SOCKET, SO_SNDBUFFORCE),
    (SOL_SOCKET, SO_RCVBUFFORCE),
    *((IPPROTO_IP, name) for name in (16, 17, 19)),
    *((IPPROTO_IPV6, name) for name in (34, 35, 75)),
    (IPPROTO_TCP, 19),
}
_UNSPEC = bytes(2)
_IN_PROGRESS = (errno.EINPROGRESS, errno.EALREADY)


def or_nested(handler: Handler, nested: NestedHandler) -> Handler:
    """Return a handler that runs `handler`, or the handler `nested` if the socket belongs to a nested namespace."""

    def either(worker: Worker, program: TrappedProgram, call: Call) -> None:
        try:
            handler(worker, program, call)
        except NestedNamespace:
            _answer(nested, worker, program, call)

    return either


def _answer(nested: NestedHandler, worker: Worker, program: TrappedProgram, call: Call) -> None:
    """Run `nested` for an IPv4 or IPv6 socket of a nested namespace. Other families are left to the kernel."""
    with program.socket_of(call) as sock:
        if not is_nested(sock):
            raise NestedNamespace  # the descriptor was swapped meanwhile
        if sock.getsockopt(SOL_SOCKET, SO_DOMAIN) in (AF_INET, AF_INET6):
            nested(worker, program, call, sock)
        else:
            program.proceed(call)


def call_libc(name: str, *args: libc.Argument) -> int:
    """Make a libc call on behalf of the program. Raises Failure with its errno."""
    try:
        return libc.call(name, *args)
    except OSError as error:
        raise Failure(error.errno or errno.EINVAL) from None


def bind(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed) -> None:
    raw = read_address(program, call)
    landlock.check_bind(program, call, sock, raw)
    is_privileged = 0 < int.from_bytes(raw[2:4], "big") < _FIRST_UNPRIVILEGED_PORT
    if is_privileged and not capabilities.has(call.tid, capabilities.NET_BIND_SERVICE, sock.fileno()):
        raise Failure(errno.EACCES)
    if restarts.repeats_bind(raw, sock.getsockopt(SOL_SOCKET, SO_DOMAIN), name_of(sock)):
        restarts.answer_repeated_bind(worker, program, call, cookie_of(sock))
        return
    call_libc("bind", sock.fileno(), raw, len(raw))
    restarts.answer_bind(worker, program, call, cookie_of(sock))


def getsockname(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed) -> None:
    _, address = _call_for_address("getsockname", sock.fileno())
    program.write_sized(call, call.a1, call.a2, address)
    program.reply(call)


def getpeername(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed) -> None:
    _, address = _call_for_address("getpeername", sock.fileno())
    program.write_sized(call, call.a1, call.a2, address)
    program.reply(call)


def read_address(program: TrappedProgram, call: Call) -> bytes:
    length = as_int(call.a2)
    if not 0 <= length <= sockaddr.MAX_SIZE:
        raise Failure(errno.EINVAL)
    return program.read(call, call.a1, length)


def _call_for_address(name: str, fd: int, *flags: int) -> tuple[int, bytes]:
    """Make a libc call that fills in a sockaddr, and return its result and that address."""
    raw, size = ctypes.create_string_buffer(sockaddr.MAX_SIZE), _int_buffer(sockaddr.MAX_SIZE)
    result = call_libc(name, fd, raw, size, *flags)
    return result, raw.raw[: int.from_bytes(size.raw, "little")]


def setsockopt(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed) -> None:
    """Set an option, unless its value contains pointers, as those of BPF programs and netfilter do."""
    level, name, length = as_int(call.a1), as_int(call.a2), as_int(call.a4)
    if length < 0:
        raise Failure(errno.EINVAL)
    has_net_admin = partial(capabilities.has, call.tid, capabilities.NET_ADMIN, sock.fileno())
    if (level, name) in REUSEPORT:
        raise Failure(errno.ENOPROTOOPT)
    if is_netfilter(level, name) or ((level, name) in _PRIVILEGED and not has_net_admin()):
        raise Failure(errno.EPERM)
    value = program.read_value(call, call.a3, min(length, MAX_OPTION_SIZE))
    with acting_as(program.acting_uid):
        call_libc("setsockopt", sock.fileno(), level, name, value, len(value))
    program.reply(call)


def getsockopt(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed) -> None:
    level, name = as_int(call.a1), as_int(call.a2)
    if is_netfilter(level, name):
        raise Failure(errno.ENOPROTOOPT)
    length = as_int(int.from_bytes(program.read(call, call.a4, 4), "little"))
    value, size = ctypes.create_string_buffer(MAX_OPTION_SIZE), _int_buffer(min(length, MAX_OPTION_SIZE))
    call_libc("getsockopt", sock.fileno(), level, name, value, size)
    program.write(call, call.a3, value.raw[: int.from_bytes(size.raw, "little")], call.a4, size.raw)
    program.reply(call)


def _int_buffer(value: int) -> ctypes.Array[ctypes.c_char]:
    return ctypes.create_string_buffer(value.to_bytes(4, "little", signed=True), 4)


def connect(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed, deadline: float | None = None) -> None:
    raw, fd = read_address(program, call), sock.fileno()
    protocol = sock.getsockopt(SOL_SOCKET, SO_PROTOCOL)
    if raw[:2] != _UNSPEC and protocol == socket.IPPROTO_UDP:
        landlock.check_udp_connect(program, call, sock, raw)
    if raw[:2] == _UNSPEC or protocol != IPPROTO_TCP:
        code = raw_connect(fd, raw)  # this never blocks
    else:
        landlock.check_connect(program, call, int.from_bytes(raw[2:4], "big"))
        code = _connect_nonblocking(sock, raw)
        if code in _IN_PROGRESS and os.get_blocking(fd):
            code = _connect_nonblocking(sock, raw)  # a second call reports a local connection, established by now
            if code in _IN_PROGRESS:
                _wait(worker, program, call, sock, _CONNECTED, connect, deadline)
                return
    lost_result = program.interruptions.take_connect(call)
    if lost_result is not None and code in (errno.EISCONN, errno.EALREADY):
        program.answer(call, lost_result)
    else:
        restarts.fail_connect(worker, program, call, cookie_of(sock), code)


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
    if (accepted := program.undelivered.pop(cookie_of(sock), None)) is None:
        if sock.getsockopt(SOL_SOCKET, SO_ACCEPTCONN) and not handoff.poll_now(sock.fileno()):
            if not os.get_blocking(sock.fileno()):
                raise Failure(errno.EAGAIN)
            _wait(worker, program, call, sock, _ACCEPTABLE, accept, deadline)
            return
        with _with_min_timeout(sock, socket.SO_RCVTIMEO):  # a program of another worker may share the listener
            accepted = _call_for_address("accept4", sock.fileno(), socket.SOCK_CLOEXEC)
    connection_fd, address = accepted
    if call.a1:
        try:
            program.write_sized(call, call.a1, call.a2, address)
        except FileNotFoundError:  # the call was interrupted, so the next one gets the connection
            program.undelivered[cookie_of(sock)] = accepted
            return
        except Failure, OSError:
            os.close(connection_fd)  # the kernel drops the connection too
            raise
    fcntl.fcntl(connection_fd, fcntl.F_SETFL, os.O_NONBLOCK if flags & socket.SOCK_NONBLOCK else 0)
    listener_cookie = cookie_of(sock)

    def take_back(copy: int) -> None:
        program.undelivered[listener_cookie] = copy, address

    try:
        new_descriptors.hand_over(worker, program, call, connection_fd, bool(flags & socket.SOCK_CLOEXEC), take_back)
    except OSError as error:
        program.undelivered[cookie_of(sock)] = accepted
        if error.errno not in new_descriptors.CANCELLED:
            raise Failure(errno.EMFILE) from None
    else:
        os.close(connection_fd)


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
    retry = partial(worker.handle, partial(_answer, partial(handler, deadline=deadline)), program, call)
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
