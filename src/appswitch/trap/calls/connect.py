"""Handles a program's trapped connect(2): validates it as the kernel would, and executes the routing decision.

The ordinary case reads from the top: `_route` gets the decision, `_execute` finds that it is a `Reach` (a service's
instances), and `try_instances` connects to one, on this host or on another. The other decisions are `ByGateway`,
`ByProxy`, `GoOutside`, `Deny` and `Refuse`. A refusal is a real connect() to a closed port in the program's own
namespace, so the kernel gives the usual poll events and SO_ERROR. A second connect() on a socket is in `reconnect`.

A *native* socket is one that the program created and we have not replaced. A `Note` has a connection's virtual
addresses, and a *carrier* is a Unix connection that brings a listener the server's socket and the `Note`.
"""

from __future__ import annotations

import _socket
import errno
import json
import socket
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from socket import AF_INET, AF_INET6, AF_UNIX, IPPROTO_TCP, SO_DOMAIN, SOL_SOCKET
from typing import NoReturn

from appswitch.linux.process import procfs
from appswitch.linux.sockets import sockaddr
from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.address import is_link_local6, is_loopback, is_v4, pack, unpack
from appswitch.model.containers.container import DOCKER_DNS
from appswitch.model.routing import cluster_ip
from appswitch.model.routing.resolve import resolve, source_address, vip_and_destination
from appswitch.model.routing.results import (
    ByEngine,
    ByGateway,
    ByProxy,
    Decision,
    Deny,
    DirectFirst,
    GoOutside,
    Reach,
    Refuse,
)
from appswitch.model.service import KERNEL_LISTENER, Service
from appswitch.model.telemetry.flow import NO_LISTENER
from appswitch.peer import handoff
from appswitch.peer.handoff import Note
from appswitch.table.connections.ends import REMOTE, UNIX
from appswitch.trap import memory, options
from appswitch.trap.addresses import link_local
from appswitch.trap.answering import answers
from appswitch.trap.calls import detached_route, host_loopback, host_route, landlock, reconnect, unknown_port, wait_for
from appswitch.trap.calls.accept import deliver_established
from appswitch.trap.listeners.listener_options import RECEIVE_BUFFER, read_window
from appswitch.trap.program import Failure, TrappedProgram, as_int
from appswitch.trap.sockets import Listener
from appswitch.trap.transports import egress, fallback, full_queue, remote, tcp, unix
from appswitch.trap.transports.attempt import CLOSED_PORT, Attempt, loopback_address
from appswitch.trap.transports.background import BackgroundConnect, unrouted_note
from appswitch.trap.transports.gateway import GatewayConnect
from appswitch.trap.transports.local_failover import CLOSED, offer
from appswitch.trap.worker import Handler, Worker

_DOCKER_DNS = pack(DOCKER_DNS)
# Plain ints compare faster than the enums of `socket`.
_INET = int(AF_INET)
_INET6 = int(AF_INET6)
_UNSPEC = bytes(2)
_UNIX = AF_UNIX.to_bytes(2, "little")
#: The sockets of nscd(8) and nss-resolve(8), where glibc would ask a host resolver that does not know our names.
_HOST_RESOLVER_SOCKETS = (b"/var/run/nscd/socket", b"/run/nscd/socket", b"/run/systemd/resolve/io.systemd.Resolve")
#: Those through which a lookup would leave despite an allow list. nss-mdns asks avahi-daemon(8).
_LEAKING_SOCKETS = (b"/nscd/socket", b"/systemd/resolve/io.systemd.Resolve", b"/avahi-daemon/socket")
#: Errors that come from a native socket's own state. EINVAL means that it was shut down during a connect().
_SOCKET_STATE_ERRORS = (errno.EINPROGRESS, errno.EISCONN, errno.EINVAL)


def connect(worker: Worker, program: TrappedProgram, call: Call, started_at: int = 0) -> None:
    connect_to(worker, program, call, _read_address(program, call, as_int(call.a2)), connect, started_at)


def connect_to(
    worker: Worker, program: TrappedProgram, call: Call, raw: bytes | None, retry: Handler, started_at: int = 0
) -> None:
    """Connect the call's socket to the sockaddr `raw`. `retry` repeats a call that waited since `started_at`."""
    with Attempt(worker, program, call, program.borrow(call, call.a0)) as attempt:
        attempt.started_at = started_at or attempt.started_at
        if not attempt.examine():
            _connect_non_tcp(attempt, raw)  # or a listener
            return
        if not reconnect.answer(attempt, is_connect=_validate_address(raw)):
            _start(attempt, raw or b"", retry)


def _start(attempt: Attempt, raw: bytes, retry: Handler) -> None:
    """Start a new connection, unless the program waits for its service (`--wait-for`)."""
    destination, port = _destination(raw, attempt.family)
    landlock.check_connect(attempt.program, attempt.call, port)
    is_ipv4_on_ipv6 = attempt.family == _INET6 and attempt.previous_end is None and is_v4(destination)
    if is_ipv4_on_ipv6 and attempt.sock.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY):
        raise Failure(errno.ENETUNREACH)
    if memory.monitor.is_low():
        raise Failure(errno.ENOBUFS)
    if is_link_local6(destination) and (decision := _decide_own_link(attempt, raw)) is not None:
        _execute(attempt, destination, port, decision)
        return
    if attempt.program.options.wait_for:
        destination = wait_for.wait_target(attempt.worker, attempt.program, destination, port)
        if wait_for.hold(attempt, destination, port, raw, retry, detached_route.after_waiting):
            return
    _route(attempt, destination, port)


def _route(attempt: Attempt, destination: bytes, port: int) -> None:
    """Decide where the connection goes, and execute that. A Kubernetes ClusterIP starts at a random endpoint."""
    if port == DNS_PORT and not (_is_own_dns_server(attempt, destination) or _has_no_dns_server(attempt, destination)):
        _connect_to_resolver(attempt, destination, port)
        return
    decision = attempt.worker.decide(attempt.program, destination, port)
    if attempt.worker.decisions.is_faulted(attempt.program, destination, port) and _inject(attempt, destination, port):
        return
    router = attempt.worker.loopback_router
    if router is not None and is_loopback(destination) and router(attempt, destination, port, decision):
        return
    if not isinstance(decision, cluster_ip.Translate):
        _execute(attempt, destination, port, decision)
        return
    first = cluster_ip.first_index(decision.service, attempt.cookie)
    decide = partial(attempt.worker.decide, attempt.program)
    attempt.cluster_ip = destination, port
    attempt.fallbacks = cluster_ip.choices(decision, attempt.cluster_ip, first, decide)
    _execute(attempt, *next(attempt.fallbacks))


def _inject(attempt: Attempt, destination: bytes, port: int) -> bool:
    """Refuse or hold the connect, if an injected fault takes it. Otherwise return False."""
    from appswitch.trap.calls import faults  # imported late, because most switches have no faults

    if (fault := faults.take(attempt.worker, attempt.program, destination, port, thread=attempt.call.tid)) is None:
        return False
    if not fault.holds:
        _refuse(attempt, destination)
    connect = BackgroundConnect.begin(attempt, unrouted_note(attempt, destination, port))
    faults.hold(connect, fault, partial(detached_route.resolve, connect, attempt.started_at, attempt.call.tid))
    return True


def _execute(attempt: Attempt, destination: bytes, port: int, decision: Decision) -> None:
    """Pass the connect to the transport that the decision names, or fail it."""
    if type(decision) is not Reach:
        if _asks_other_hosts(attempt, destination, port, decision):
            return
        attempt.worker.flows.audit_decision(decision, attempt.program.number, (destination, port))
    if isinstance(decision, Reach):
        if decision.is_redirected and attempt.cluster_ip is None:
            attempt.cluster_ip = destination, port
        _connect_to_service(attempt, decision, port)
    elif isinstance(decision, ByGateway):
        attempt.cluster_ip = None  # the gateway gets the address that the program sees
        flow = attempt.flow(destination, port).decided(decision)
        GatewayConnect(_in_background(attempt, destination, port), decision, flow, attempt.started_at).start()
    elif isinstance(decision, ByProxy):
        flow = attempt.flow(destination, port).decided(decision)
        detached_route.through_proxy(_in_background(attempt, destination, port), decision, flow, attempt.started_at)
    elif isinstance(decision, GoOutside):
        egress.connect(attempt, destination, port, attempt.flow(destination, port).decided(decision))
    elif isinstance(decision, Refuse) and decision.error == errno.ECONNREFUSED and not decision.cluster_ip:
        _refuse_unless_unlisted(attempt, destination, port, decision)
    else:
        _reject(attempt, destination, port, decision)


# connecting to a service ---------------------------------------------------------------------------------


def _connect_to_service(attempt: Attempt, reach: Reach, port: int) -> None:
    """Order the service's instances by its balancing method, and connect to the first that takes the client."""
    worker = attempt.worker
    ordered = reach.instances
    if len(ordered) > 1:
        ordered = worker.balancer.order(reach, attempt.program)
        worker.balancer.count(ordered)
    source = attempt.bound_source(reach.destination) if attempt.binding else reach.source
    note = attempt.note(UNIX, source or reach.source, reach.destination, port)
    if isinstance(reach, DirectFirst) and ordered[0].remote:
        fallback.connect(attempt, reach, ordered, note)
    else:
        try_instances(attempt, reach, ordered, note)


def try_instances(attempt: Attempt, reach: Reach, ordered: Sequence[Service], note: Note) -> None:
    """Try each instance in order. If none takes it, wait for one whose queue is `full`, or else fail the call."""
    worker = attempt.worker
    port = note.server_port
    attempt.reach = reach
    taken, full, untried = offer(worker, ordered, partial(_reserve, attempt), CLOSED)
    if taken is not None:
        row, slot = taken
        if isinstance(slot, Listener):
            _connect_locally(attempt, row.transport, partial(deliver_established, worker, slot), note)
        else:
            with closing(slot):
                _connect_locally(attempt, row.transport, partial(_by_carrier, attempt, row, slot), note, queued=True)
        return
    code = _try_remote(attempt, untried, note) if untried else errno.ECONNREFUSED
    if code == 0:
        return
    if full:
        _select_instance(attempt, full[0])
        retry = partial(worker.handle, partial(connect, started_at=attempt.started_at), attempt.program, attempt.call)
        full_queue.wait(attempt, full[0], note, retry)
    elif (choice := next(attempt.fallbacks, None)) is not None:
        attempt.row = None
        attempt.server_program = 0
        _execute(attempt, *choice)
    elif code == errno.ECONNREFUSED:
        current = worker.decide(attempt.program, reach.destination, port)
        # A listener that has just closed may have hidden a less specific one of the same program.
        if isinstance(current, Reach) and not set(current.instances) <= set(reach.instances):
            _connect_to_service(attempt, current, port)
        elif not _asks_other_hosts(attempt, *(attempt.cluster_ip or (reach.destination, port)), current):
            _reject(attempt, reach.destination, port, Refuse(NO_LISTENER, service=reach.instances[0].label))
    else:
        raise Failure(code)


def _reserve(attempt: Attempt, row: Service) -> Listener | _socket.socket:
    """Return the instance's listener if a thread waits in its accept(), or else a carrier in its accept queue."""
    listener = _select_instance(attempt, row)
    if listener is not None and listener.waiting and attempt.worker.listeners.accepting.has_waiters(listener):
        return listener
    return handoff.open_carrier(row.listener)


def _select_instance(attempt: Attempt, row: Service) -> Listener | None:
    """Record the chosen instance in the attempt, for the TCP transport. Returns its listener if this worker has it."""
    listener = attempt.worker.listeners.get(row.cookie)
    attempt.row = row
    attempt.dual = row.dual
    attempt.server_program = row.program
    attempt.window = listener.options.get(RECEIVE_BUFFER) if listener else read_window(row.cookie)
    return listener


def _connect_locally(
    attempt: Attempt, service_transport: str, deliver: unix.Deliver, note: Note, *, queued: bool = False
) -> None:
    """Connect the caller with the best local transport, and pass the server's socket to `deliver`."""
    if service_transport == KERNEL_LISTENER and not attempt.is_native:
        tcp.connect_by_pair(attempt, deliver, note)
    elif unix.is_possible(attempt, service_transport):
        unix.connect(attempt, deliver, note, queued=queued)
    else:
        tcp.connect(attempt, deliver, note)


def _by_carrier(attempt: Attempt, row: Service, carrier: _socket.socket, server_fd: int, note: Note) -> None:
    """Send the server's socket over a carrier, which already has a place in the listener's queue."""
    try:
        answers.send_carrier(carrier, server_fd, note)
    except OSError:  # the listener has just closed
        full_queue.put(attempt.worker, row, server_fd, note, attempt.program)


def _try_remote(attempt: Attempt, rows: Sequence[Service], note: Note) -> int:
    """Try these instances over the host's TCP, including any on this host. Return 0, or the last one's errno."""
    try:
        remote.connect_remote(attempt, rows, note)
    except Failure as failure:
        return failure.errno
    return 0


# ports without a listener, and denials -------------------------------------------------------------------


def _asks_other_hosts(
    attempt: Attempt, destination: bytes, port: int, decision: Decision | cluster_ip.Translate
) -> bool:
    """Continue in the background and return True if a program on another host may just have opened the port."""
    program = attempt.program
    asked = unknown_port.address_to_ask(attempt.worker, program, destination, port, decision)
    if asked is None or program.network.has_loopback_listener(destination, port):
        return False
    _, visible = vip_and_destination(program.identity, destination)
    source = attempt.bound_source(asked) if attempt.binding else b""
    note = attempt.note(REMOTE, source or source_address(program.identity, asked), visible, port)
    detached_route.resolve(BackgroundConnect.begin(attempt, note), attempt.started_at, attempt.call.tid)
    return True


def _refuse_unless_unlisted(attempt: Attempt, destination: bytes, port: int, refusal: Refuse) -> None:
    """Refuse, unless a listener is not in the table: an unmanaged container's or the machine's."""
    if attempt.program.network.has_loopback_listener(destination, port):
        egress.connect(attempt, destination, port, attempt.flow(destination, port)._replace(transport="egress"))
    elif (rejection := host_loopback.connect(attempt, destination, port, refusal)) is not None:
        _reject(attempt, destination, port, rejection)


def _reject(attempt: Attempt, destination: bytes, port: int, decision: Deny | Refuse) -> None:
    flow = attempt.flow(destination, port)
    attempt.worker.flows.rejected(attempt.program.identity, decision, (destination, port), flow, attempt.started_at)
    if decision.error != errno.ECONNREFUSED:
        raise Failure(decision.error)
    _refuse(attempt, destination)


def _refuse(attempt: Attempt, destination: bytes) -> NoReturn:
    closed_address = loopback_address(attempt.family, CLOSED_PORT, v4=is_v4(destination))
    code = attempt.connect_native(closed_address) if attempt.is_native else errno.ECONNREFUSED
    if code == errno.EINPROGRESS:
        attempt.program.refused.add(attempt.cookie)
    raise Failure(code if code in _SOCKET_STATE_ERRORS else errno.ECONNREFUSED)


# special destinations ------------------------------------------------------------------------------------


def _in_background(attempt: Attempt, destination: bytes, port: int) -> BackgroundConnect:
    source = attempt.program.identity.source_for(destination)
    return BackgroundConnect.begin(attempt, attempt.note(REMOTE, source, destination, port))


def _decide_own_link(attempt: Attempt, raw: bytes) -> Decision | None:
    """Note the scope of a link-local destination. If the program has added that address itself, return the decision."""
    program = attempt.program
    table = attempt.worker.table
    destination, port = sockaddr.decode(raw)
    attempt.scope = sockaddr.scope_id(raw) or link_local.interface_of(program, attempt.sock)
    if vip_and_destination(program.identity, destination)[0] == program.identity.vip:
        if not attempt.scope:
            raise Failure(errno.EINVAL)
        return None
    if not procfs.has_ipv6_address(attempt.call.tid, destination, attempt.scope):
        return None
    rows = [row for row in table.services(program.number, IPPROTO_TCP) if row.port == port]
    return resolve(program.identity, destination, port, rows, table.policy.access(), is_own=True)


def _is_own_dns_server(attempt: Attempt, destination: bytes) -> bool:
    """Return whether this is a container's own DNS server. It may run one if it keeps its engine's resolvers."""
    container = attempt.program.container
    if container is None or not container.owns_port_53 or destination == _DOCKER_DNS:
        return False
    own = attempt.worker.table.engine_namespaces.of(container)  # has its addresses on the engine's networks
    return is_loopback(destination) or (own is not None and own.attachment(destination) is not None)


def _has_no_dns_server(attempt: Attempt, destination: bytes) -> bool:
    """Return whether a container asks a neighbour at which nothing listens, so that the connection must fail.

    A container with an allow list always gets the relay, because a server outside AppSwitch may share that address.
    """
    container = attempt.program.container
    if container is None or not container.has_engine_names or attempt.program.options.egress_allow:
        return False
    if unpack(destination) in container.resolvers:
        return False
    decision = attempt.worker.decide(attempt.program, destination, DNS_PORT)
    return isinstance(decision, ByEngine) and decision.no_listener


def _connect_to_resolver(attempt: Attempt, destination: bytes, port: int) -> None:
    """Connect a DNS query over TCP to the relay, whatever its destination."""
    identity = attempt.program.identity
    source = destination if is_loopback(destination) else identity.source_for(destination)
    note = attempt.note(UNIX, source, destination, port)
    with dns_delivery(attempt.program, destination) as deliver:
        _connect_locally(attempt, options.AUTO, deliver, note)


@contextmanager
def dns_delivery(program: TrappedProgram, destination: bytes) -> Iterator[unix.Deliver]:
    """Yield a function that passes the server's socket of a DNS connection to the relay. Raises Failure."""
    text = json.dumps({"program": program.number, "server": unpack(destination)}).encode()

    def deliver(server_fd: int, _: Note) -> None:
        relay.sendmsg([text], [(SOL_SOCKET, socket.SCM_RIGHTS, server_fd.to_bytes(4, "little"))])

    with closing(_socket.socket(AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)) as relay:
        try:
            relay.connect("dns.sock")
        except OSError:
            raise Failure(errno.ECONNREFUSED) from None
        yield deliver


def _connect_non_tcp(attempt: Attempt, raw: bytes | None) -> None:
    if attempt.worker.listeners.of(attempt.cookie, attempt.sock) is not None:
        _validate_address(raw)  # an invalid address is reported first
        raise Failure(errno.EISCONN)
    path = (raw or b"")[2:].partition(b"\0")[0]
    is_hidden = is_hidden_socket(path, attempt.program.options.enforces_allow_list)
    if is_hidden and attempt.sock.getsockopt(SOL_SOCKET, SO_DOMAIN) == AF_UNIX:
        raise Failure(errno.ENOENT)
    host_route.check(attempt, raw or b"")
    attempt.program.proceed(attempt.call)
    if (tracer := attempt.program.signal_tracer) is not None and (raw or b"").startswith(_UNIX):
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
