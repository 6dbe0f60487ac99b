"""Handles setsockopt(2) and getsockopt(2) where a Unix socket would behave differently from the TCP socket it replaced.

The worker does not imitate the kernel. It tries each option on a real loopback TCP socket (`option_oracle`), passes on
the result, and stores the value in its record of the socket (`end`). Options on sockets that are not replaced yet are
left to the kernel, but are noted (`touch`) so that connect() can copy them.
"""

import errno
import os
import select
import socket
import struct
from functools import partial
from socket import AF_INET, AF_INET6, IPPROTO_IP, IPPROTO_IPV6, IPPROTO_TCP, SO_DOMAIN, SO_TYPE, SOCK_STREAM, SOL_SOCKET
from typing import NamedTuple

from appswitch.launch.namespace_setup import DEVICE
from appswitch.linux.sockets import sock_diag, sockopt
from appswitch.linux.sockets.sockopt import SO_PRIORITY, SO_RCVTIMEO
from appswitch.linux.sockets.tcp import state_of
from appswitch.linux.sockets.view import release
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.serving.listener_option_table import BY_KEY
from appswitch.model.states import UP
from appswitch.peer import handoff
from appswitch.table.connections.ends import (
    HIDDEN_REUSE,
    HOST_NETWORK_KINDS,
    INGRESS,
    REMOTE,
    UNIX,
    Options,
    SocketRecord,
)
from appswitch.trap.addresses.link_local import encode_name
from appswitch.trap.calls import dont_fragment, restarts, restricting_options, stopped_listeners
from appswitch.trap.calls.connect import connect_to
from appswitch.trap.calls.linger import set_linger
from appswitch.trap.calls.names import end_or_blank
from appswitch.trap.listeners import device_binding, listener_options
from appswitch.trap.listeners.listener_options import MIN_TIMEOUT, NOT_PASSED
from appswitch.trap.listeners.listeners import is_replacement
from appswitch.trap.option_oracle import MAX_OPTION_SIZE
from appswitch.trap.program import Borrowed, Failure, TrappedProgram, as_int, cookie_of
from appswitch.trap.signals.interruptions import TakenError
from appswitch.trap.sockets import SUPPORTED_BY_UNIX
from appswitch.trap.transports import remote
from appswitch.trap.transports.attempt import Attempt
from appswitch.trap.worker import Worker

# Options as (level, name).
_BINDTODEVICE = (SOL_SOCKET, sockopt.SO_BINDTODEVICE)
_BINDING = (_BINDTODEVICE, (SOL_SOCKET, sockopt.SO_BINDTOIFINDEX))
_RCVTIMEO = ((SOL_SOCKET, SO_RCVTIMEO), (SOL_SOCKET, sockopt.SO_RCVTIMEO_NEW))
_PEERNAME, _BUF_LOCK = (SOL_SOCKET, sockopt.SO_PEERNAME), (SOL_SOCKET, sockopt.SO_BUF_LOCK)
_LINGER = (SOL_SOCKET, socket.SO_LINGER)
_ERROR, _DOMAIN = (SOL_SOCKET, sockopt.SO_ERROR), (SOL_SOCKET, SO_DOMAIN)
_REUSEADDR, _ACCEPTCONN = (SOL_SOCKET, sockopt.SO_REUSEADDR), (SOL_SOCKET, sockopt.SO_ACCEPTCONN)
_NODELAY, _INFO = (IPPROTO_TCP, socket.TCP_NODELAY), (IPPROTO_TCP, socket.TCP_INFO)
_TOS, _V6ONLY = (IPPROTO_IP, socket.IP_TOS), (IPPROTO_IPV6, socket.IPV6_V6ONLY)
_INQ = (IPPROTO_TCP, sockopt.TCP_INQ)
_FASTOPEN_CONNECT = (IPPROTO_TCP, sockopt.TCP_FASTOPEN_CONNECT)
REUSEPORT = {(SOL_SOCKET, name) for name in sockopt.REUSEPORT_PROGRAMS}

_UNSET = bytes(4)
_TCP_CLOSE_WAIT = 8  # a state, which is the first byte of struct tcp_info
#: The fields tcpi_unacked and tcpi_sacked of that struct, in which a listener reports its queue's length and backlog.
_QUEUE_OFFSET, _QUEUE = 24, struct.Struct("=II")
#: The SO_PRIORITY that each type of service implies (ip(7); ip_tos2prio in net/ipv4/route.c).
_PRIORITY_OF_TOS = (0, 0, 0, 0, 2, 2, 2, 2, 6, 6, 6, 6, 4, 4, 4, 4)
_DEVICES = (b"", b"lo", DEVICE.encode())
#: The first option of netfilter and IPVS (linux/netfilter*/ip*_tables.h). These would change the host's rules.
_NETFILTER_IP = 64
_NETFILTER_IPV6 = {64, 65, 68, 69, 80}
#: Options that a Unix socket cannot emulate, with the errno that makes programs fall back (ENOENT for kTLS).
_UNSUPPORTED = {key: option.refusal for key, option in BY_KEY.items() if option.refusal}


class _Emulated(NamedTuple):
    """A connection or a listener whose options the worker answers for, with the values that it has stored."""

    family: int
    listening: bool
    options: Options
    cookie: int


def is_netfilter(level: int, name: int) -> bool:
    return (level == IPPROTO_IP and name >= _NETFILTER_IP) or (level == IPPROTO_IPV6 and name in _NETFILTER_IPV6)


def setsockopt(worker: Worker, program: TrappedProgram, call: Call) -> None:
    level, name, length = as_int(call.a1), as_int(call.a2), as_int(call.a4)
    if (level, name) == _LINGER:
        set_linger(worker, program, call)
        return
    if (level, name) in restricting_options.RESTRICTING:
        restricting_options.check_setsockopt(worker, program, call, (level, name))
    if (level, name) in restricting_options.FILTERS:  # whatever the socket's namespace, because the value is a pointer
        program.proceed(call)
        return
    if (level, name) in REUSEPORT and _is_balanced_by_switch(worker, program, call):
        program.reply(call)
        return
    if (level, name) == _FASTOPEN_CONNECT and _emulate_fast_open(program, call):
        program.reply(call)
        return
    if (level, name) == _V6ONLY:  # only a socket without a port takes it
        with program.socket_of(call) as sock:
            stopped_listeners.restore_if_unbound(worker, program, call, sock)
    if (emulated := _prepare_set(worker, program, call, level, name)) is None:
        if (level, name) in dont_fragment.OPTIONS:
            dont_fragment.report(worker, program, call)
        program.proceed(call)
        return
    family, listening, options, cookie = emulated
    if (level, name) in _UNSUPPORTED:
        raise Failure(_UNSUPPORTED[level, name])
    if (level, name) == _INQ and not listening:  # a listener passes it to its TCP connections
        raise Failure(errno.ENOPROTOOPT)
    if is_netfilter(level, name):
        raise Failure(errno.EPERM)
    if length < 0:
        raise Failure(errno.EINVAL)
    value = program.read_value(call, call.a3, min(length, MAX_OPTION_SIZE))
    listener = worker.listeners.known(cookie)
    if listener is not None and (level, name) in _BINDING:
        with program.socket_of(call) as sock:
            device_binding.bind_to_device(worker, program, listener, sock, name, value)
        program.reply(call)
        return
    if (level, name) in SUPPORTED_BY_UNIX:
        if listener is not None and (level, name) not in NOT_PASSED:
            listener_options.set_inherited(listener, level, name, value)
            listener_options.persist(listener)
        program.proceed(call)
        return
    if (level, name) == _NODELAY and length >= 4:
        _store(worker, cookie, options, _NODELAY, int(any(value[:4])).to_bytes(4, "little"))
        program.reply(call)
        return
    if (level, name) == _BINDTODEVICE:
        if value.rstrip(b"\0") not in _DEVICES:
            raise Failure(errno.ENODEV)  # do not reveal whether the host has such a device
        _store(worker, cookie, options, _BINDTODEVICE, value)
        program.reply(call)
        return
    try:
        effective = worker.option_oracle.set(family, listening, level, name, value, program.acting_uid)
    except OSError as error:
        raise Failure(error.errno or errno.ENOPROTOOPT) from None
    if effective is not None:
        if (level, name) == _TOS and options.get(_TOS, _UNSET) != effective:
            with program.socket_of(call) as sock:
                sock.setsockopt(SOL_SOCKET, SO_PRIORITY, _PRIORITY_OF_TOS[(effective[0] & 0x1E) >> 1])
        _store(worker, cookie, options, (level, name), effective)
    if listener is not None and (level, name) in listener_options.PUBLISHED:
        worker.listeners.republish_options(listener)
    program.reply(call)


def _is_balanced_by_switch(worker: Worker, program: TrappedProgram, call: Call) -> bool:
    """Return whether the socket is a TCP listener, or may become one. A program that steers its clients is ignored."""
    with program.socket_of(call) as sock:
        cookie = cookie_of(sock)
        if worker.end_of(cookie, sock) is not None:
            return False
        return worker.listeners.of(cookie, sock) is not None or _is_ip_stream(sock)


def _emulate_fast_open(program: TrappedProgram, call: Call) -> bool:
    """Record TCP_FASTOPEN_CONNECT, and return True, if it is set on a TCP socket of the program. Raises Failure.

    The kernel would refuse it in the program's namespace, where Fast Open is off, and not every program expects that.
    """
    with program.socket_of(call) as sock:
        if not program.owns(sock) or sock.getsockopt(SOL_SOCKET, sockopt.SO_PROTOCOL) != IPPROTO_TCP:
            return False
        if as_int(call.a4) < 4:
            raise Failure(errno.EINVAL)
        value = int.from_bytes(program.read(call, call.a3, 4), "little")
        if value > 1 or state_of(sock) != sockopt.TCP_CLOSE:
            raise Failure(errno.EINVAL)
        if value:
            program.touch(cookie_of(sock), *_FASTOPEN_CONNECT)
        else:
            program.touched.get(cookie_of(sock), set()).discard(_FASTOPEN_CONNECT)
    return True


def _has_set_fast_open(program: TrappedProgram, call: Call) -> bool:
    with program.socket_of(call) as sock:
        return _FASTOPEN_CONNECT in program.touched.get(cookie_of(sock), ())


def _store(worker: Worker, cookie: int, options: Options, key: tuple[int, int], value: bytes) -> None:
    """Change an emulated option of a connection or a listener, also for the next worker."""
    options[key] = value
    if (listener := worker.listeners.get(cookie)) is not None:
        listener_options.save(listener, key, value)
    else:
        worker.ends.persist_options(cookie)


def getsockopt(worker: Worker, program: TrappedProgram, call: Call) -> None:
    level, name = as_int(call.a1), as_int(call.a2)
    if (level, name) == _ERROR:
        _pending_error(worker, program, call)
        return
    if (level, name) == _REUSEADDR:
        _reuses_address(worker, program, call)
        return
    if (level, name) == _ACCEPTCONN:
        _accepts_connections(worker, program, call)
        return
    if (level, name) == _FASTOPEN_CONNECT and _has_set_fast_open(program, call):
        _answer_int(program, call, 1)
        return
    emulated = _prepare_get(worker, program, call, level, name)
    if emulated is None:
        program.proceed(call)
        return
    family, listening, options, cookie = emulated
    if (level, name) == _DOMAIN:
        _answer_int(program, call, family)
        return
    if (level, name) in _RCVTIMEO and not (listening and _is_untimed(program, call)):
        program.proceed(call)
        return
    if level == IPPROTO_IPV6 and family == AF_INET:
        raise Failure(errno.EOPNOTSUPP)
    length = as_int(int.from_bytes(program.read(call, call.a4, 4), "little"))
    if length < 0:
        if level != IPPROTO_IPV6:
            raise Failure(errno.EINVAL)
        length = MAX_OPTION_SIZE  # IPv6 treats the length as unsigned
    if is_netfilter(level, name):
        raise Failure(errno.ENOPROTOOPT)
    value = options.get((level, name))
    if (level, name) == _PEERNAME:
        with program.socket_of(call) as sock:
            end = end_or_blank(worker, program, sock)
            if end is None or end.closed:
                raise Failure(errno.ENOTCONN)
            value = encode_name(program, sock, end.family, end.shown_peer)
        if len(value) < length:
            raise Failure(errno.EINVAL)
    elif (level, name) == _V6ONLY and listening and (listener := worker.listeners.known(cookie)):
        value = int(not listener.row.dual).to_bytes(4, "little")
    elif (level, name) == _BUF_LOCK and value is None:
        locks = sum(bit for key, bit in listener_options.BUFFER_LOCKS.items() if key in options)
        value = locks.to_bytes(4, "little")
    if value is None:
        try:
            value = worker.option_oracle.get(family, listening).getsockopt(level, name, min(length, MAX_OPTION_SIZE))
        except OSError as error:
            raise Failure(error.errno or errno.ENOPROTOOPT) from None
        if isinstance(value, int):  # the requested length was 0
            value = b""
    value = value[:length]
    if (level, name) == _INFO and listening:
        value = _with_queue(value, _queue_of(worker, program, call, cookie))
    if (level, name) == _INFO and value and _is_shut_down(program, call):
        value = bytes([sockopt.TCP_CLOSE if listening else _TCP_CLOSE_WAIT]) + value[1:]
    program.write(call, call.a3, value, call.a4, len(value).to_bytes(4, "little"))
    program.reply(call)


def _queue_of(worker: Worker, program: TrappedProgram, call: Call, cookie: int) -> sock_diag.ListenQueue:
    """Return the queue of the Unix listener with this cookie, which is the call's socket or has replaced that."""
    with program.socket_of(call) as sock:
        if cookie_of(sock) == cookie:
            inode = os.fstat(sock.fileno()).st_ino
        else:
            inode = sock_diag.unix_listener_inodes(worker.diag).get(cookie, 0)
    return sock_diag.unix_queue(worker.diag, inode, cookie)


def _with_queue(info: bytes, queue: sock_diag.ListenQueue) -> bytes:
    """Return a listener's struct tcp_info, which may be cut short anywhere, with this queue."""
    return (info[:_QUEUE_OFFSET] + _QUEUE.pack(*queue) + info[_QUEUE_OFFSET + _QUEUE.size :])[: len(info)]


def _pending_error(worker: Worker, program: TrappedProgram, call: Call) -> None:
    """Answer SO_ERROR, with the kernel's value unless connect() is in the background, failing over, or waiting."""
    if call.tid in program.interruptions.errors and _repeat_error(worker, program, call):
        return
    if worker.table_waiters.destinations and (raw := _interrupted_connect(worker, program, call)) is not None:
        _write_int(program, call, 0)

        def retry(worker: Worker, program: TrappedProgram, call: Call) -> None:
            connect_to(worker, program, call, raw, retry)

        retry(worker, program, call)
        return
    if program.failover_clients.observed:
        remote.observe_error_read(worker, program, call)
    if worker.background:
        with Attempt(worker, program, call, program.borrow(call, call.a0)) as attempt:
            cookie = cookie_of(attempt.sock)
            if (background := worker.background.get(cookie)) is not None:
                _write_int(program, call, 0)  # a bad pointer must fail before anything changes
                _answer_error(program, call, cookie, background.pending_error(attempt))
                return
    if worker.remote_connects:
        sock = program.borrow(call, call.a0)
        try:
            if remote.answer_error(worker, program, call, sock, partial(_answer_error, program, call, cookie_of(sock))):
                return
        finally:
            release(sock)
    program.proceed(call)


def _answer_error(program: TrappedProgram, call: Call, cookie: int, code: int) -> None:
    """Answer SO_ERROR with a value that the socket no longer has, and keep that for a restart of the call."""

    def keep(is_delivered: bool) -> None:
        if code:
            program.interruptions.errors[call.tid] = TakenError(cookie, code, is_delivered)

    keep(False)  # the write raises if the call is gone
    _write_int(program, call, code)
    program.reply(call, then=keep)


def _repeat_error(worker: Worker, program: TrappedProgram, call: Call) -> bool:
    """Answer SO_ERROR and return True if the thread's previous one has taken an error from the same socket."""
    errors = program.interruptions.errors
    taken = errors[call.tid]
    with program.socket_of(call) as sock:
        if cookie_of(sock) != taken.cookie:
            del errors[call.tid]
            return False

    def answer_anew() -> None:
        errors.pop(call.tid, None)
        _pending_error(worker, program, call)

    repeat = partial(_answer_error, program, call, taken.cookie, taken.error)
    if taken.is_delivered:
        restarts.choose(worker, program, call, taken.cookie, repeat, answer_anew)
    else:
        repeat()
    return True


def _reuses_address(worker: Worker, program: TrappedProgram, call: Call) -> None:
    """Answer SO_REUSEADDR, with the kernel's value unless the worker has set it (`trap.addresses.bound_ports`)."""
    with program.socket_of(call) as sock:
        end = worker.end_of(cookie_of(sock), sock)
    if end is not None and end.binding & HIDDEN_REUSE:
        _answer_int(program, call, 0)
    else:
        program.proceed(call)


def _accepts_connections(worker: Worker, program: TrappedProgram, call: Call) -> None:
    """Answer SO_ACCEPTCONN, with the kernel's value unless the socket is a listener of the switch, or was one."""
    with program.socket_of(call) as sock:
        if (replacement := worker.listeners.replacement_for(cookie_of(sock))) is not None:
            _answer_int(program, call, replacement.row.state == UP)
        elif is_replacement(sock) and not program.owns(sock):
            _answer_int(program, call, not stopped_listeners.is_stopped(sock))
        else:
            program.proceed(call)


def _answer_int(program: TrappedProgram, call: Call, number: int) -> None:
    _write_int(program, call, number)
    program.reply(call)


def _write_int(program: TrappedProgram, call: Call, number: int) -> None:
    length = as_int(int.from_bytes(program.read(call, call.a4, 4), "little"))
    if length < 0:
        raise Failure(errno.EINVAL)
    value = number.to_bytes(4, "little")[:length]
    program.write(call, call.a3, value, call.a4, len(value).to_bytes(4, "little"))


def _interrupted_connect(worker: Worker, program: TrappedProgram, call: Call) -> bytes | None:
    """Return the sockaddr of a `--wait-for` connect() that a signal interrupted, if any. As in Linux, it continues."""
    with program.socket_of(call) as sock:
        return worker.table_waiters.destinations.get(cookie_of(sock))


def _is_shut_down(program: TrappedProgram, call: Call) -> bool:
    """Return whether nothing more can arrive at the socket. Servers check TCP_INFO for that before they reply."""
    with program.socket_of(call) as sock:
        return bool(handoff.poll_now(sock.fileno()) & select.POLLRDHUP)


def _is_untimed(program: TrappedProgram, call: Call) -> bool:
    """Return whether the listener's only timeout is the one that the switch has set."""
    with program.socket_of(call) as sock:
        return bool(sock.getsockopt(SOL_SOCKET, SO_RCVTIMEO, len(MIN_TIMEOUT)) == MIN_TIMEOUT)


def _prepare_set(worker: Worker, program: TrappedProgram, call: Call, level: int, name: int) -> _Emulated | None:
    """Check and note a setsockopt(). Return its socket, or None if the kernel sets the option. Raises Failure."""
    sock = program.borrow(call, call.a0)
    try:
        cookie = cookie_of(sock)
        if (end := worker.end_of(cookie, sock)) is not None:
            _deny_host_options(end, level, name)
            if (level, name) == _REUSEADDR:
                end.binding &= ~HIDDEN_REUSE
            if cookie in worker.background:  # its connect() may still replace it
                program.touch(cookie, level, name)
            return _emulated_connection(cookie, end) if end.kind == UNIX else None
        if (listener := _emulated_listener(worker, cookie, sock)) is not None:
            return listener
        if _is_ip_stream(sock):
            _note_for_connect(program, cookie, level, name)
        return None
    finally:
        release(sock)


def _prepare_get(worker: Worker, program: TrappedProgram, call: Call, level: int, name: int) -> _Emulated | None:
    """Check a getsockopt(). Return its socket, or None if the kernel answers. Raises Failure."""
    sock = program.borrow(call, call.a0)
    try:
        cookie = cookie_of(sock)
        if (end := end_or_blank(worker, program, sock)) is None:
            if (level, name) == _INFO and (replacement := worker.listeners.replacement_for(cookie)) is not None:
                cookie = replacement.cookie  # this is a duplicate from before listen(), and has no queue of its own
            return _emulated_listener(worker, cookie, sock)
        asks_destination = name == sockopt.SO_ORIGINAL_DST and is_netfilter(level, name)
        if asks_destination and program.network.tracks_original_destination(sock):
            return None  # a proxy asks where a connection led before a rule in that namespace redirected it
        _deny_host_options(end, level, name)
        return _emulated_connection(cookie, end) if end.kind == UNIX or _is_hidden(end, level, name) else None
    finally:
        release(sock)


def _emulated_connection(cookie: int, end: SocketRecord) -> _Emulated:
    return _Emulated(family=end.family, listening=False, options=end.options, cookie=cookie)


def _emulated_listener(worker: Worker, cookie: int, sock: Borrowed) -> _Emulated | None:
    if (listener := worker.listeners.of(cookie, sock)) is None:
        return None
    return _Emulated(family=listener.family, listening=True, options=listener.options, cookie=cookie)


def _deny_host_options(end: SocketRecord, level: int, name: int) -> None:
    """Raise Failure if the socket belongs to the host's network, and the option would act on that."""
    if end.kind in HOST_NETWORK_KINDS and (is_netfilter(level, name) or (level, name) in _BINDING):
        raise Failure(errno.EPERM)


def _is_hidden(end: SocketRecord, level: int, name: int) -> bool:
    """Return whether the option would show a socket's real peer, or the real family of a socket of the host."""
    return (level, name) == _PEERNAME or (end.kind in (REMOTE, INGRESS) and (level, name) == _DOMAIN)


def _is_ip_stream(sock: Borrowed) -> bool:
    is_ip = sock.getsockopt(SOL_SOCKET, SO_DOMAIN) in (AF_INET, AF_INET6)
    return is_ip and sock.getsockopt(SOL_SOCKET, SO_TYPE) == SOCK_STREAM


def _note_for_connect(program: TrappedProgram, cookie: int, level: int, name: int) -> None:
    """Note an option of an unconnected socket, so that connect() copies it."""
    if (level, name) != _INFO:
        program.touch(cookie, level, name)
    if (level, name) == _TOS:
        program.touch(cookie, SOL_SOCKET, SO_PRIORITY)
