"""Fails the calls by which a program would rely on a socket option that restricts its TCP peers, but does not hold.

Those are socket filters, a lowest TTL, TCP signatures and IPsec policies. The kernel enforces them on the packets of
the program's own socket, which carries no peer's handshake, or has other addresses than the program sees. A value that
admits everybody is no restriction. The program's user gets a sentence that explains the error.
"""

import ctypes
import errno
import struct
from contextlib import suppress
from socket import IPPROTO_TCP, SOL_SOCKET
from typing import NoReturn

from appswitch.linux import libc
from appswitch.linux.sockets.sockopt import SO_ATTACH_BPF, SO_ATTACH_FILTER, SO_PROTOCOL, TCP_LISTEN
from appswitch.linux.sockets.tcp import state_of
from appswitch.linux.sockets.view import View
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.routing.cluster_ip import Translate
from appswitch.model.routing.results import ByEngine, Decision, Deny, Direct
from appswitch.model.serving import restricting_values, socket_filter
from appswitch.model.serving.listener_option_table import BY_KEY, RESTRICTS, keys_with
from appswitch.model.serving.restricting_values import HOP_LIMITS, restricts
from appswitch.table.connections.ends import EGRESS, UNIX
from appswitch.trap.inspection.namespaces import is_nested
from appswitch.trap.program import Failure, TrappedProgram, as_int, cookie_of
from appswitch.trap.transports.attempt import Attempt
from appswitch.trap.worker import Worker

RESTRICTING = keys_with(RESTRICTS)
_CLASSIC_FILTER = SOL_SOCKET, SO_ATTACH_FILTER
FILTERS = {_CLASSIC_FILTER, (SOL_SOCKET, SO_ATTACH_BPF)}
#: struct sock_fprog: the number of instructions, and their address.
_FILTER_PROGRAM = struct.Struct("@HP")
_MAX_INSTRUCTIONS = 4096


def check_setsockopt(worker: Worker, program: TrappedProgram, call: Call, key: tuple[int, int]) -> None:
    """Raise Failure if the call sets an option of `RESTRICTING` that would not hold."""
    with program.socket_of(call) as sock:
        if as_int(call.a4) <= 0 or is_nested(sock):
            return
        cookie = cookie_of(sock)
        end = worker.end_of(cookie, sock)
        if end is not None:
            has_own_packets = not (end.kind == UNIX or end.closed or cookie in worker.background)
            if has_own_packets and (end.kind == EGRESS or key in HOP_LIMITS):
                return
        elif worker.listeners.of(cookie, sock) is None:
            if sock.getsockopt(SOL_SOCKET, SO_PROTOCOL) != IPPROTO_TCP:
                return
            if key in HOP_LIMITS and state_of(sock) != TCP_LISTEN:  # listen() or connect() will decide
                return
    if key == _CLASSIC_FILTER:
        code = _read_filter(program, call)
        if end is not None and has_own_packets and not socket_filter.reads_addresses(code):
            return
        is_restricting = bool(code) and not socket_filter.admits_everybody(code)
    else:
        value = program.read_value(call, call.a3, min(as_int(call.a4), restricting_values.MAX_SIZE))
        is_restricting = restricts(BY_KEY[key].name, value)
    if is_restricting:
        refuse(worker, program, _describe(key), "setsockopt", errno.ENOPROTOOPT)


def check_listen(worker: Worker, program: TrappedProgram, sock: View) -> None:
    """Raise Failure if a TCP socket that is about to listen has a restriction."""
    if _has_restricting_filter(sock):  # the kernel generator does not trap setsockopt()
        refuse(worker, program, _describe(_CLASSIC_FILTER), "listen")
    _check_hop_limits(worker, program, sock, "listen")


def check_connect(attempt: Attempt, decision: Decision | Translate) -> None:
    """Raise Failure if a client demands a TTL, unless its server's own packets will reach its socket."""
    has_set_any = not HOP_LIMITS.isdisjoint(attempt.program.touched.get(attempt.cookie, ()))
    if has_set_any and not isinstance(decision, Direct | ByEngine | Deny):
        _check_hop_limits(attempt.worker, attempt.program, attempt.sock, "connect")


def refuse(
    worker: Worker, program: TrappedProgram, restriction: str, call_name: str, code: int = errno.EOPNOTSUPP
) -> NoReturn:
    """Tell the program's user why a call fails, and raise Failure."""
    worker.notices.send_once(
        program,
        f"{call_name}() fails, because the switch makes this program's TCP connections, and cannot enforce "
        f"{restriction} on them: remove that from the program's settings, and restrict its peers with a policy instead",
    )
    raise Failure(code)


def _describe(key: tuple[int, int]) -> str:
    return "a socket filter" if key in FILTERS else BY_KEY[key].name


def _check_hop_limits(worker: Worker, program: TrappedProgram, sock: View, call_name: str) -> None:
    for key in HOP_LIMITS:
        with suppress(OSError):  # an IPv4 socket lacks the option of IPv6
            if restricts(BY_KEY[key].name, sock.getsockopt(*key, 4)):
                refuse(worker, program, _describe(key), call_name)


def _read_filter(program: TrappedProgram, call: Call) -> bytes:
    """Return the instructions of the call's filter, or b"" if the kernel will refuse their number. Raises OSError."""
    if as_int(call.a4) != _FILTER_PROGRAM.size:
        return b""
    count, address = _FILTER_PROGRAM.unpack(program.read(call, call.a3, _FILTER_PROGRAM.size))
    return (
        program.read(call, address, count * socket_filter.INSTRUCTION.size) if 0 < count <= _MAX_INSTRUCTIONS else b""
    )


def _has_restricting_filter(sock: View) -> bool:
    """Read a socket's filter by SO_GET_FILTER, which counts in instructions, and gives EACCES for eBPF."""
    count = ctypes.c_uint(0)
    try:
        libc.call("getsockopt", sock.fileno(), *_CLASSIC_FILTER, None, ctypes.addressof(count))
        if not count.value:
            return False
        code = ctypes.create_string_buffer(count.value * socket_filter.INSTRUCTION.size)
        libc.call("getsockopt", sock.fileno(), *_CLASSIC_FILTER, code, ctypes.addressof(count))
    except PermissionError:
        return True
    return not socket_filter.admits_everybody(code.raw)
