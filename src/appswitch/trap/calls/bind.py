"""Handles a program's trapped bind(2), which takes effect in its own network namespace, whose `lo` has its virtual IP.

For TCP, an ephemeral port must be one that no other program of the same virtual IP serves, or the two would become
instances of one service. UDP avoids that too (`trap.addresses.udp_ports`).

Any other port is left to the kernel, unless connections use it (`trap.addresses.bound_ports`)
or it is exclusive (`trap.addresses.port_claims`). UDP has no listen(), so its bind() creates the service, and is
reported to the relay, the process that forwards datagrams. Sockets are identified by `cookie` (SO_COOKIE).
"""

import errno
import time
from collections.abc import Container, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from socket import (
    AF_INET,
    AF_INET6,
    AF_UNIX,
    IPPROTO_ICMPV6,
    IPPROTO_IP,
    IPPROTO_IPV6,
    IPPROTO_TCP,
    IPPROTO_UDP,
    IPV6_V6ONLY,
    SO_DOMAIN,
    SO_REUSEADDR,
    SO_REUSEPORT,
    SO_TYPE,
    SOCK_STREAM,
    SOL_SOCKET,
)

from appswitch.linux import libc
from appswitch.linux.process import capabilities
from appswitch.linux.sockets import sockaddr
from appswitch.linux.sockets.ports import is_taken_on_loopback
from appswitch.linux.sockets.sockopt import DNS_PORT, IP_BIND_ADDRESS_NO_PORT, SO_PROTOCOL
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.address import LOOPBACK4, LOOPBACK6, is_any
from appswitch.model.cluster.refusal_lease import ServicePort
from appswitch.model.service import UDP
from appswitch.model.serving.port_conflicts import PortBinding
from appswitch.trap.addresses import bound_ports, own_addresses, port_range
from appswitch.trap.addresses.port_claims import binding_for
from appswitch.trap.calls import host_loopback, landlock, restarts, stopped_listeners
from appswitch.trap.inspection.namespaces import is_nested, is_of_host
from appswitch.trap.other_hosts import lease_barrier
from appswitch.trap.program import Borrowed, Failure, TrappedProgram, as_int, cookie_of
from appswitch.trap.sockets import name_of, temporary_option
from appswitch.trap.worker import Worker

#: Seconds to wait for the relay to open a container's port. It may have died, or be delayed by a busy machine.
_RELAY_TIMEOUT = 2.0


def bind(worker: Worker, program: TrappedProgram, call: Call) -> None:
    length = as_int(call.a2)
    with program.socket_of(call) as sock:
        family = sock.getsockopt(SOL_SOCKET, SO_DOMAIN)
        if family not in (AF_INET, AF_INET6) or sock.getsockopt(SOL_SOCKET, SO_TYPE) != SOCK_STREAM:
            if family in (AF_INET, AF_INET6) and sock.getsockopt(SOL_SOCKET, SO_PROTOCOL) == IPPROTO_UDP:
                _bind_udp(worker, program, call, sock)
            elif family == AF_INET6 and sock.getsockopt(SOL_SOCKET, SO_PROTOCOL) == IPPROTO_ICMPV6:
                _bind_icmpv6(program, call, sock)
            elif stopped_listeners.restore_if_unbound(worker, program, call, sock):
                bind(worker, program, call)
            elif family == AF_UNIX and (apparent_family := _apparent_family(worker, program, sock)):
                _refuse(program, call, apparent_family)
            else:
                program.proceed(call)
            return
        if is_of_host(sock):
            raise Failure(errno.EINVAL)  # it would occupy a port of the host
        minimum = sockaddr.IN_SIZE if family == AF_INET else sockaddr.IN6_MINIMUM
        if not minimum <= length <= sockaddr.MAX_SIZE:
            program.proceed(call)
            return
        given = program.read(call, call.a1, length)
        landlock.check_bind(program, call, sock, given)
        raw = own_addresses.for_bind(worker.table, program.identity.vip, given)
        cookie = cookie_of(sock)
        # The socket's name alone proves no bind(): after a refused connect(), it still shows the port that it had.
        is_second = program.last_bound.get(call.tid) == cookie or _was_bound_earlier(worker, program, sock, cookie)
        program.last_bound[call.tid] = cookie
        if is_second and restarts.repeats_bind(raw, family, name_of(sock)):
            restarts.answer_repeated_bind(worker, program, call, cookie)
            return
        if port := int.from_bytes(raw[2:4], "big"):
            host_loopback.note_bind(worker, program, port)
            worker.listeners.drop_closed(program, port)
            if (reserved := worker.listeners.reserved_ports).is_reserved(program, port):
                reserved.when_free(program, port, call, lambda: worker.handle(bind, program, call))
                return
        elif raw == given and _leaves_port_open(program, sock, raw):
            program.answer(call, raw_bind(sock.fileno(), raw))
            return
        if not _was_bound_earlier(worker, program, sock, cookie):
            is_left_over = port != 0 and _is_only_left_over(worker, program, call, sock, raw)
            # The kernel would read the address that the program gave, and we would not learn the result.
            had_hostname = (IPPROTO_TCP, port) in program.hostname_ports.addresses
            needs_worker = raw != given or had_hostname or program.options.exclusive_ports
            if port and not is_left_over and (not needs_worker or _lacks_privilege(program, call, sock, port)):
                if (binding := _requested_binding(sock, raw)) is not None:
                    worker.port_claims.check(program, binding)
                program.proceed(call)
                return
            with _recording_bind(worker, sock, cookie), claiming_port(worker, program, call, sock, sock, raw):
                if not port:
                    bind_ephemeral(worker, program, sock, raw)
                elif code := _bind_port(sock, raw, is_left_over=is_left_over):
                    raise Failure(code)
        note_address(worker, program, IPPROTO_TCP, given, sock)
        restarts.answer_bind(worker, program, call, cookie)


def _leaves_port_open(program: TrappedProgram, sock: Borrowed, raw: bytes) -> bool:
    """Return whether a bind() to port 0 leaves the choice of the port to connect(), as proxies do to save ports.

    A socket without a port connects like an unbound one. So this applies only to the addresses that such a one has.
    """
    if not sock.getsockopt(IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT):
        return False
    address, _ = sockaddr.decode(raw)
    return is_any(address) or address == program.identity.vip


def note_address(worker: Worker, program: TrappedProgram, protocol: int, given: bytes, sock: Borrowed) -> None:
    """Record for getsockname() whether the sockaddr `given` of a successful bind() was that of a hostname."""
    name = name_of(sock)
    address = name[0] if is_any(name[0]) else sockaddr.decode(given)[0]  # a wildcard may come as AF_UNSPEC
    program.hostname_ports.on_bound(worker.supervisor.store, protocol, address, name)


def _requested_binding(sock: Borrowed, raw: bytes) -> PortBinding | None:
    """Return what a bind() asks for, or None if that is any port or an address of another family."""
    if any(raw[2:4]) and sockaddr.is_of_family(raw, sock.getsockopt(SOL_SOCKET, SO_DOMAIN)):
        return binding_for(sock, sockaddr.decode(raw))
    return None


@contextmanager
def claiming_port(
    worker: Worker, program: TrappedProgram, call: Call, installed: Borrowed, sock: Borrowed, raw: bytes
) -> Iterator[None]:
    """Claim the port that the block binds `sock` to, for the `installed` socket. Raises Failure(EADDRINUSE)."""
    if (binding := _requested_binding(sock, raw)) is not None:
        with worker.port_claims.claiming(program, call, installed, binding):
            yield
        return
    yield
    if program.options.exclusive_ports:
        # The port has been chosen, and that cannot be undone if another program happens to have it too.
        with suppress(Failure), worker.port_claims.claiming(program, call, installed, binding_for(sock, name_of(sock))):
            pass


def _is_only_left_over(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed, raw: bytes) -> bool:
    """Return whether only earlier connections keep the kernel from binding. Raises Failure if a client has the port."""
    name = sockaddr.decode(raw)
    is_valid = int.from_bytes(raw[:2], "little") == sock.getsockopt(SOL_SOCKET, SO_DOMAIN)
    if not is_valid or _lacks_privilege(program, call, sock, name[1]):
        return False  # the kernel has the error
    if worker.bound_clients.reserves(program, sock, name):
        raise Failure(errno.EINVAL if _is_bound(sock) else errno.EADDRINUSE)
    return not sock.getsockopt(SOL_SOCKET, SO_REUSEADDR) and bound_ports.is_used_by_connections(program, sock, name)


def _lacks_privilege(program: TrappedProgram, call: Call, sock: Borrowed, port: int) -> bool:
    """Return whether a container may not bind this port. If we bind it, the kernel checks our capability instead."""
    is_privileged = 0 < port < program.network.first_unprivileged_port
    return is_privileged and not capabilities.has(call.tid, capabilities.NET_BIND_SERVICE, sock.fileno())


def reusing_address(sock: Borrowed) -> AbstractContextManager[None]:
    """Set SO_REUSEADDR for the duration of a `with` block."""
    return temporary_option(sock, SOL_SOCKET, SO_REUSEADDR, (1).to_bytes(4, "little"))


def _bind_port(sock: Borrowed, raw: bytes, *, is_left_over: bool) -> int:
    """Bind, if `is_left_over` even though earlier connections still have the port. Return the errno, or 0."""
    code = raw_bind(sock.fileno(), raw)
    return _bind_reusing(sock, raw) if code and is_left_over else code


def _bind_reusing(sock: Borrowed, raw: bytes) -> int:
    """Bind with SO_REUSEADDR for this call only. Return the errno, or 0."""
    with reusing_address(sock):
        return raw_bind(sock.fileno(), raw)


def _apparent_family(worker: Worker, program: TrappedProgram, sock: Borrowed) -> int:
    """Return the family that the program expects of a Unix socket that replaced its TCP socket, or 0 for any other."""
    if program.owns(sock) or is_nested(sock):
        return 0
    cookie = cookie_of(sock)
    record = worker.listeners.of(cookie, sock) or worker.end_of(cookie, sock)
    return record.family if record is not None else 0


def _refuse(program: TrappedProgram, call: Call, family: int) -> None:
    """Fail a bind() on a bound socket with EINVAL, or with an error that the kernel would report first."""
    length = as_int(call.a2)
    minimum = sockaddr.IN_SIZE if family == AF_INET else sockaddr.IN6_MINIMUM
    if 0 < length <= sockaddr.MAX_SIZE:
        raw = program.read(call, call.a1, length)
        # The kernel reads AF_UNSPEC with a zero address as 0.0.0.0 (af_inet.c).
        unspecified = family == AF_INET and raw[:2] + raw[4:8] == bytes(6)
        if length >= minimum and int.from_bytes(raw[:2], "little") != family and not unspecified:
            raise Failure(errno.EAFNOSUPPORT)
    raise Failure(errno.EINVAL)


def _bind_icmpv6(program: TrappedProgram, call: Call, sock: Borrowed) -> None:
    """Bind a socket for ping if its address lacks a scope. Leave any other to the kernel."""
    length = as_int(call.a2)
    given = program.read(call, call.a1, length) if sockaddr.IN6_MINIMUM <= length <= sockaddr.MAX_SIZE else b""
    if (raw := own_addresses.with_scope(sock, given)) == given or is_of_host(sock):
        program.proceed(call)
    else:
        program.answer(call, raw_bind(sock.fileno(), raw))


def _bind_udp(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed) -> None:
    """Bind a UDP socket, and notify the relay before answering, so that other hosts learn of the port."""
    length = as_int(call.a2)
    if is_of_host(sock):
        raise Failure(errno.EINVAL)  # it would occupy a port of the host
    if not 2 <= length <= sockaddr.MAX_SIZE:
        program.proceed(call)
        return
    given = program.read(call, call.a1, length)
    raw = own_addresses.with_scope(sock, own_addresses.for_bind(worker.table, program.identity.vip, given))
    landlock.check_bind(program, call, sock, raw)
    cookie = cookie_of(sock)
    port = int.from_bytes(raw[2:4], "big")
    if _lacks_privilege(program, call, sock, port):
        raise Failure(errno.EACCES)
    if _was_bound_earlier(worker, program, sock, cookie):
        if port:
            # The previous worker may have died before it reported this.
            worker.relay.udp_bound(program.number, cookie)
    elif restarts.repeats_bind(raw, sock.getsockopt(SOL_SOCKET, SO_DOMAIN), name_of(sock)):
        restarts.answer_repeated_bind(worker, program, call, cookie)
        return
    else:
        with _recording_bind(worker, sock, cookie):
            if code := _claim_and_bind_udp(worker, program, call, sock, raw):
                raise Failure(code)
            note_address(worker, program, IPPROTO_UDP, given, sock)
            if port and program.container is not None:
                _open_at_engine(worker, program, call, sock)
                return
            if port:
                worker.relay.udp_bound(program.number, cookie)
    _answer_udp_bind(worker, program, call, cookie, port or name_of(sock)[1])


def _answer_udp_bind(worker: Worker, program: TrappedProgram, call: Call, cookie: int, port: int) -> None:
    """Answer a successful bind() once no other host has a refusal lease for the port."""
    reply = partial(restarts.answer_bind, worker, program, call, cookie)
    if lease_barrier.delay(worker, program, call, ServicePort(program.identity.vip, port, UDP), reply):
        program.bound_unanswered.add(cookie)  # a signal may restart the call meanwhile
    else:
        reply()


def _open_at_engine(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed) -> None:
    """Answer a container's bind() when the relay has opened the port, because a client may then send at once."""
    cookie = cookie_of(sock)
    is_dual = sock.getsockopt(SOL_SOCKET, SO_DOMAIN) == AF_INET6 and not sock.getsockopt(IPPROTO_IPV6, IPV6_V6ONLY)
    waiting = worker.pending.park(program, call)
    name = name_of(sock)
    reply = partial(_answer_udp_bind, worker, program, call, cookie, name[1])
    program.bound_unanswered.add(cookie)  # a signal may restart the call meanwhile
    waiting.until(time.monotonic() + _RELAY_TIMEOUT, reply)
    if not worker.relay.open_port(program.number, cookie, name, is_dual, lambda _: waiting.resume(reply)):
        waiting.resume(reply)


def _claim_and_bind_udp(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed, raw: bytes) -> int:
    """Return the errno, or 0."""
    try:
        with claiming_port(worker, program, call, sock, sock, raw):
            code = raw_bind(sock.fileno(), raw) if any(raw[2:4]) else _bind_any_udp_port(worker, program, sock, raw)
            if code == errno.EADDRINUSE and int.from_bytes(raw[2:4], "big") == DNS_PORT:
                code = _bind_beside_resolver(program, sock, raw)
            if code:
                raise Failure(code)
    except Failure as failure:
        return failure.errno
    return 0


def _bind_any_udp_port(worker: Worker, program: TrappedProgram, sock: Borrowed, raw: bytes) -> int:
    """Bind to a port that no other program of this name has, or else to any. Return the errno, or 0."""
    if program.identity.named and len(raw) >= sockaddr.IN_SIZE:
        off = bytes(4)  # with either option, the kernel would accept a port of the program's other sockets
        with (
            temporary_option(sock, SOL_SOCKET, SO_REUSEADDR, off),
            temporary_option(sock, SOL_SOCKET, SO_REUSEPORT, off),
        ):
            for port in worker.udp_ports.candidates(program, port_range.bounds(program.port_range(), sock)):
                if (code := raw_bind(sock.fileno(), _with_port(raw, port))) != errno.EADDRINUSE:
                    return code
    return raw_bind(sock.fileno(), raw)


def _with_port(raw: bytes, port: int) -> bytes:
    return raw[:2] + port.to_bytes(2, "big") + raw[4:]


def _bind_beside_resolver(program: TrappedProgram, sock: Borrowed, raw: bytes) -> int:
    """Bind port 53 of 0.0.0.0 or localhost despite the relay's sockets there. Return the errno, or 0."""
    address = raw[4:8] if sock.getsockopt(SOL_SOCKET, SO_DOMAIN) == AF_INET else raw[8:24]
    is_given_up = program.container is None and address in (LOOPBACK4[-4:], LOOPBACK6)  # see relay/udp/loopback.py
    return _bind_reusing(sock, raw) if is_given_up or not any(address) else errno.EADDRINUSE


def _was_bound_earlier(worker: Worker, program: TrappedProgram, sock: Borrowed, cookie: int) -> bool:
    """Return whether an earlier run of this call bound the socket, but was interrupted or lost its worker."""
    return cookie in program.bound_unanswered or (worker.pending_binds.is_started(cookie) and _is_bound(sock))


def _is_bound(sock: Borrowed) -> bool:
    return bool(sock.getsockname()[1])


@contextmanager
def _recording_bind(worker: Worker, sock: Borrowed, cookie: int) -> Iterator[None]:
    """Record a bind() in progress for the next worker, unless the socket is already bound and the call must fail."""
    if not _is_bound(sock):
        worker.pending_binds.begin(cookie)
    try:
        yield
    except Failure:
        worker.pending_binds.end(cookie)
        raise


def bind_ephemeral(
    worker: Worker, program: TrappedProgram, sock: Borrowed, raw: bytes, taken: Container[int] = ()
) -> None:
    """Bind to a port that no program serves at this virtual IP. A port that the kernel chose could not be undone."""
    fd = sock.fileno()
    (address, _) = sockaddr.decode(raw)
    vip = program.identity.vip
    recent = worker.pending_binds.recent_ports
    first, last = port_range.bounds(program.port_range(), sock)
    code = errno.EADDRINUSE
    for port in port_range.candidates(first, last, lambda port: (vip, port) in recent):
        if port in taken or worker.table.lookup(vip, port)[0]:
            continue
        if worker.bound_clients.reserves(program, sock, (address, port)):
            continue
        if worker.port_claims.is_claimed(program, port):
            continue
        if program.options.forward and is_taken_on_loopback(port):  # the machine must have it too
            continue
        code = raw_bind(fd, _with_port(raw, port))
        if code != errno.EADDRINUSE:
            break
    if code:
        raise Failure(code)
    recent[vip, port] = cookie_of(sock)


def raw_bind(fd: int, address: bytes) -> int:
    """Bind to a struct sockaddr. Returns the errno, or 0."""
    try:
        libc.call("bind", fd, address, len(address))
    except OSError as error:
        return error.errno or errno.EINVAL
    return 0
