"""Handles a program's trapped connect(2): validates it as the kernel would, and passes it to `dispatch`.

A connect for which the program waits (`--wait-for`) is parked before that. A second connect() on a socket is in
`reconnect`.
"""

import errno
import os
import socket
from socket import AF_INET, AF_INET6, AF_UNIX, SO_DOMAIN, SOL_SOCKET

from appswitch.linux.sockets import sockaddr
from appswitch.linux.sockets.view import release
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.address import ANY, is_link_local6, is_v4
from appswitch.model.routing.resolve import vip_and_destination
from appswitch.trap import memory
from appswitch.trap.addresses import link_local
from appswitch.trap.calls import host_route, landlock, reconnect, stopped_listeners, wait_for
from appswitch.trap.calls.dispatch import dispatch
from appswitch.trap.calls.listen import adopt
from appswitch.trap.program import Failure, TrappedProgram, as_int
from appswitch.trap.sockets import Listener
from appswitch.trap.transports.attempt import Attempt
from appswitch.trap.worker import Handler, Worker

# Plain ints compare faster than the enums of `socket`.
_INET = int(AF_INET)
_INET6 = int(AF_INET6)
_UNSPEC = bytes(2)
_UNIX = AF_UNIX.to_bytes(2, "little")
#: The sockets of nscd(8) and nss-resolve(8), where glibc would ask a host resolver that does not know our names.
_HOST_RESOLVER_SOCKETS = (b"/var/run/nscd/socket", b"/run/nscd/socket", b"/run/systemd/resolve/io.systemd.Resolve")
#: Those through which a lookup would leave despite an allow list. nss-mdns asks avahi-daemon(8), and resolvectl(1) asks
#: systemd-resolved over the system's D-Bus.
_LEAKING_SOCKETS = (b"/nscd/socket", b"/io.systemd.Resolve", b"/avahi-daemon/socket", b"/dbus/system_bus_socket")


def connect(worker: Worker, program: TrappedProgram, call: Call, started_at: int = 0) -> None:
    connect_to(worker, program, call, _read_address(program, call, as_int(call.a2)), connect, started_at)


def connect_to(
    worker: Worker, program: TrappedProgram, call: Call, raw: bytes | None, retry: Handler, started_at: int = 0
) -> None:
    """Connect the call's socket to the sockaddr `raw`. `retry` repeats a call that waited since `started_at`."""
    with Attempt(worker, program, call, program.borrow(call, call.a0)) as attempt:
        attempt.started_at = started_at or attempt.started_at
        is_tcp = attempt.examine()
        if (replacement := worker.listeners.replacement_for(attempt.cookie)) and not _validate_address(raw):
            _stop_replacement(attempt, replacement)
        elif not is_tcp:
            _connect_non_tcp(attempt, raw, retry)  # or a listener
        elif not reconnect.answer(attempt, is_connect=_validate_address(raw)):
            _start(attempt, raw or b"", retry)


def _start(attempt: Attempt, raw: bytes, retry: Handler) -> None:
    """Start a new connection, unless the program waits for its service (`--wait-for`)."""
    if attempt.cookie in attempt.program.former_listeners and not stopped_listeners.can_be_connected():
        raise Failure(errno.EINVAL)
    destination, port = _destination(raw, attempt.family)
    landlock.check_connect(attempt.program, attempt.call, port)
    is_ipv4_on_ipv6 = attempt.family == _INET6 and attempt.previous_end is None and is_v4(destination)
    if is_ipv4_on_ipv6 and attempt.sock.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY):
        raise Failure(errno.ENETUNREACH)
    if is_v4(attempt.bound_address) and not is_v4(destination) and destination != ANY:
        raise Failure(errno.EAFNOSUPPORT)
    if memory.monitor.is_low():
        raise Failure(errno.ENOBUFS)
    if is_link_local6(destination):
        _read_scope(attempt, destination, raw)
    if attempt.program.options.wait_for:
        destination = wait_for.wait_target(attempt.worker, attempt.program, destination, port)
        if wait_for.park_if_absent(attempt, destination, port, raw, retry):
            return
    attempt.handler = connect
    dispatch(attempt, destination, port)


def _read_scope(attempt: Attempt, destination: bytes, raw: bytes) -> None:
    """Note the interface of a link-local destination. Raises Failure if the program's own address comes without one."""
    identity = attempt.program.identity
    attempt.scope = sockaddr.scope_id(raw) or link_local.interface_of(attempt.program, attempt.sock)
    if not attempt.scope and vip_and_destination(identity, destination)[0] == identity.vip:
        raise Failure(errno.EINVAL)


def _stop_replacement(attempt: Attempt, listener: Listener) -> None:
    """Stop the listener by which another process has replaced the caller's socket."""
    unix_listener = adopt(attempt.worker, attempt.program, attempt.call, attempt.sock, listener)
    try:
        stopped_listeners.stop(attempt.worker, listener, unix_listener)
    finally:
        release(unix_listener)
    attempt.program.reply(attempt.call)


def _connect_listener(attempt: Attempt, listener: Listener, raw: bytes | None, retry: Handler) -> None:
    """Stop a listener for AF_UNSPEC. Only one that has stopped can be connected."""
    worker, program, call = attempt.worker, attempt.program, attempt.call
    if not _validate_address(raw):  # an invalid address is reported first
        stopped_listeners.stop(worker, listener, attempt.sock)
        program.reply(call)
    elif stopped_listeners.own_stopped(worker, attempt.sock) is None:
        raise Failure(errno.EISCONN)
    elif not stopped_listeners.can_be_connected():
        raise Failure(errno.EINVAL)
    else:
        stopped_listeners.restore_socket(worker, program, call, attempt.sock, listener)
        connect_to(worker, program, call, raw, retry, attempt.started_at)


def _connect_non_tcp(attempt: Attempt, raw: bytes | None, retry: Handler) -> None:
    if (listener := attempt.worker.listeners.of(attempt.cookie, attempt.sock)) is not None:
        _connect_listener(attempt, listener, raw, retry)
        return
    path = (raw or b"")[2:].partition(b"\0")[0]
    is_hidden = is_hidden_socket(path, attempt.program.options.enforces_allow_list)
    if is_hidden and attempt.sock.getsockopt(SOL_SOCKET, SO_DOMAIN) == AF_UNIX:
        raise Failure(errno.ENOENT)
    host_route.check(attempt, raw or b"")
    attempt.program.proceed(attempt.call)
    tracer = attempt.program.signal_tracer
    if tracer is not None and (raw or b"").startswith(_UNIX) and os.get_blocking(attempt.sock.fileno()):
        tracer.on_native_connect(attempt.call, attempt.cookie)


def is_hidden_socket(path: bytes, enforces_allow_list: bool) -> bool:
    """Return whether the path is that of a host resolver's Unix socket, which the program must not find."""
    return path in _HOST_RESOLVER_SOCKETS or (enforces_allow_list and path.endswith(_LEAKING_SOCKETS))


# reading the address -------------------------------------------------------------------------------------


def _read_address(program: TrappedProgram, call: Call, length: int) -> bytes | None:
    """Return the sockaddr, or None if its memory is unreadable. That is an error only for a socket that we handle."""
    if not 0 < length <= sockaddr.MAX_SIZE:
        return b""
    try:
        return program.read(call, call.a1, length)
    except OSError:
        return None


def _validate_address(raw: bytes | None) -> bool:
    """Validate the address as the kernel does for a connected socket. Return False for AF_UNSPEC, a disconnect."""
    if raw is None:
        raise Failure(errno.EFAULT)
    if len(raw) < 2:
        raise Failure(errno.EINVAL)
    return raw[:2] != _UNSPEC


def _destination(raw: bytes, family: int) -> tuple[bytes, int]:
    if len(raw) < (sockaddr.IN_SIZE if family == _INET else sockaddr.IN6_MINIMUM):
        raise Failure(errno.EINVAL)
    if int.from_bytes(raw[:2], "little") != family:
        raise Failure(errno.EAFNOSUPPORT)
    return sockaddr.decode(raw)
