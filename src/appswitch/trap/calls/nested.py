"""Handles calls on sockets of a nested namespace, which the program created itself. No policy applies there.

The worker makes each call on a copy of the caller's socket. It never lets the kernel continue the call, because the
descriptor could be swapped meanwhile. `nested_connections` has the calls that may block.
"""

from __future__ import annotations

import ctypes
import errno
from collections.abc import Callable
from functools import partial
from socket import AF_INET, AF_INET6, IPPROTO_IP, IPPROTO_IPV6, IPPROTO_TCP, SO_DOMAIN, SOL_SOCKET

from appswitch.linux import capabilities, libc, sockaddr
from appswitch.linux.seccomp import Call
from appswitch.linux.sockopt import SO_RCVBUFFORCE, SO_SNDBUFFORCE
from appswitch.trap.calls.options import REUSEPORT, is_netfilter
from appswitch.trap.namespaces import NestedNamespace, is_nested
from appswitch.trap.option_oracle import MAX_OPTION_SIZE, acting_as
from appswitch.trap.program import Borrowed, Failure, TrappedProgram, as_int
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


def or_nested(handler: Handler, nested: NestedHandler) -> Handler:
    """Return a handler that runs `handler`, or the handler `nested` if the socket belongs to a nested namespace."""

    def either(worker: Worker, program: TrappedProgram, call: Call) -> None:
        try:
            handler(worker, program, call)
        except NestedNamespace:
            answer(nested, worker, program, call)

    return either


def answer(nested: NestedHandler, worker: Worker, program: TrappedProgram, call: Call) -> None:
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


# addresses --------------------------------------------------------------------------------------------


def bind(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed) -> None:
    raw = read_address(program, call)
    is_privileged = 0 < int.from_bytes(raw[2:4], "big") < _FIRST_UNPRIVILEGED_PORT
    if is_privileged and not capabilities.has(call.tid, capabilities.NET_BIND_SERVICE, sock.fileno()):
        raise Failure(errno.EACCES)
    call_libc("bind", sock.fileno(), raw, len(raw))
    program.reply(call)


def getsockname(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed) -> None:
    _, address = call_for_address("getsockname", sock.fileno())
    program.write_sized(call, call.a1, call.a2, address)
    program.reply(call)


def getpeername(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed) -> None:
    _, address = call_for_address("getpeername", sock.fileno())
    program.write_sized(call, call.a1, call.a2, address)
    program.reply(call)


def read_address(program: TrappedProgram, call: Call) -> bytes:
    length = as_int(call.a2)
    if not 0 <= length <= sockaddr.MAX_SIZE:
        raise Failure(errno.EINVAL)
    return program.read(call, call.a1, length)


def call_for_address(name: str, fd: int, *flags: int) -> tuple[int, bytes]:
    """Make a libc call that fills in a sockaddr, and return its result and that address."""
    raw, size = ctypes.create_string_buffer(sockaddr.MAX_SIZE), _int_buffer(sockaddr.MAX_SIZE)
    result = call_libc(name, fd, raw, size, *flags)
    return result, raw.raw[: int.from_bytes(size.raw, "little")]


# options ----------------------------------------------------------------------------------------------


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
