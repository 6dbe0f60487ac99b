"""Routes and starts a `DetachedConnect`: a connect that goes on although no trapped call is waiting for it.

Usually the program holds a *placeholder* meanwhile, a socket that stays in SYN_SENT (`BackgroundConnect`). Such a
connect is routed again when its port appears in the service table, or when a new worker takes over. A `Reach` is the
decision to connect to a service, and an `End` is the worker's record of a socket.
"""

from __future__ import annotations

import _socket
import errno
import time
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial

from appswitch.linux.events import clock
from appswitch.linux.isolation import namespace
from appswitch.linux.sockets import placeholder, sock_diag
from appswitch.model.address import pack
from appswitch.model.routing import cluster_ip
from appswitch.model.routing.results import (
    ByEngine,
    ByGateway,
    ByProxy,
    Decision,
    Deny,
    Direct,
    GoOutside,
    Reach,
    Refuse,
)
from appswitch.model.telemetry.flow import NO_LISTENER, Flow
from appswitch.table.connections.ends import REMOTE, End
from appswitch.trap.calls import host_loopback, unknown_port, wait_for
from appswitch.trap.inspection.socket_finder import SocketFinder
from appswitch.trap.network import HOST_NETWORK
from appswitch.trap.program import TrappedProgram, read_options
from appswitch.trap.transports import detached_egress, remote
from appswitch.trap.transports.attempt import flow_of
from appswitch.trap.transports.background import BackgroundConnect, DetachedConnect
from appswitch.trap.transports.fallback import FallbackConnect
from appswitch.trap.transports.gateway import GatewayConnect
from appswitch.trap.worker import Worker

#: Releases up to 0.3.0 do not store which options were set, so those that programs commonly set are always copied.
_COMMON_OPTIONS = [
    (_socket.IPPROTO_IP, _socket.IP_TOS),
    *((_socket.IPPROTO_TCP, name) for name in (_socket.TCP_NODELAY, _socket.TCP_USER_TIMEOUT)),
    *((_socket.IPPROTO_TCP, name) for name in (_socket.TCP_KEEPIDLE, _socket.TCP_KEEPINTVL, _socket.TCP_KEEPCNT)),
]


def execute(
    connect: DetachedConnect,
    started_at: int,
    to_service: Callable[[Reach, int], None],
    direct: Callable[[Flow], None] | None = None,
    *,
    thread: int = 0,
    may_ask: bool = True,
    rule: str = "",
) -> None:
    """Route and start the connect, by `to_service` or, to the outside, by `direct`. Without that it is refused.

    `thread` has called connect(), if that is known. With `may_ask`, other hosts are asked for a port that may be new.
    If the connect is allowed, its flow shows `rule` in place of the policy's.
    """
    worker = connect.worker
    program = connect.program
    (address, port) = connect.end.peer
    decision = worker.decide(program, address, port)
    flow = partial(flow_of, worker, program, address, port)
    if isinstance(decision, cluster_ip.Translate):
        first = cluster_ip.first_index(decision.service, connect.end.cookie)
        choices = cluster_ip.choices(decision, (address, port), first, partial(worker.decide, program))
        usable = (choice for choice in choices if isinstance(choice.decision, Reach | ByEngine | Deny))
        address, port, decision = next(usable, (address, port, Refuse(NO_LISTENER)))
    elif may_ask and (asked := unknown_port.address_to_ask(worker, program, address, port, decision)):
        retry = partial(execute, connect, started_at, to_service, direct, thread=thread, may_ask=False, rule=rule)
        unknown_port.wait(connect, asked, retry)
        return
    worker.flows.audit_decision(decision, program.number, (address, port))
    if rule:
        decision = _with_rule(decision, rule)
    is_by_engine = isinstance(decision, ByEngine) or (
        isinstance(decision, Direct) and program.network is not HOST_NETWORK
    )
    if isinstance(decision, Reach):
        to_service(decision, port)
    elif is_by_engine and isinstance(connect, BackgroundConnect):
        FallbackConnect(connect, [cluster_ip.Choice(address, port, decision)], started_at).start()
    elif isinstance(decision, ByGateway):
        GatewayConnect(connect, decision, flow().decided(decision), started_at).start()
    elif isinstance(decision, ByProxy):
        through_proxy(connect, decision, flow().decided(decision), started_at)
    elif isinstance(decision, GoOutside) and direct is not None:
        direct(flow().decided(decision))
    else:
        failure: Deny | Refuse | None = decision if isinstance(decision, Deny | Refuse) else Refuse(NO_LISTENER)
        if isinstance(failure, Refuse) and isinstance(connect, BackgroundConnect):
            failure = host_loopback.dial(connect, thread, failure, started_at)
        if failure is not None:
            worker.flows.rejected(program.identity, failure, (address, port), flow(), started_at)
            connect.fail(failure.error)


def _with_rule(decision: Decision, rule: str) -> Decision:
    if isinstance(decision, Reach):
        return replace(decision, verdicts=[verdict._replace(rule=rule) for verdict in decision.verdicts])
    if isinstance(decision, GoOutside):
        return replace(decision, verdict=decision.verdict._replace(rule=rule))
    return decision


def through_proxy(connect: DetachedConnect, decision: ByProxy, flow: Flow, started_at: int) -> None:
    from appswitch.trap.transports.proxy import ProxyConnect  # imported late, because few hosts are behind a proxy

    ProxyConnect(connect, decision, flow, started_at).start()


def resolve(connect: BackgroundConnect, started_at: int, thread: int = 0, rule: str = "") -> None:
    """Route a background connect. A service's instances are reached over the host's TCP, wherever they are."""

    def to_service(decision: Reach, port: int) -> None:
        if not connect.end.binding:  # a container has another source on its engine's network
            connect.end.local = decision.source, connect.end.local[1]
        rows = connect.worker.balancer.order(decision, connect.program)
        connect.worker.balancer.count(rows)
        if rows[0].remote:
            remote.dial(connect, decision, port, rows, started_at)
        else:
            from appswitch.trap.calls import detached_local  # imported late, because few connects need it

            detached_local.dial(connect, decision, port, rows, started_at)

    direct = partial(detached_egress.dial, connect, started_at) if connect.program.network is HOST_NETWORK else None
    execute(connect, started_at, to_service, direct, thread=thread, rule=rule)


def after_waiting(connect: BackgroundConnect, thread: int) -> None:
    """Route a connect whose awaited service is up now (`--wait-for`), unless an injected fault takes it."""
    proceed = partial(resolve, connect, clock.now(), thread)
    if not connect.worker.table.has_faults():
        proceed()
        return
    from appswitch.trap.calls import faults  # imported late, because most switches have no faults

    if (fault := faults.take(connect.worker, connect.program, *connect.end.peer, thread=thread)) is None:
        proceed()
    elif fault.holds:
        faults.hold(connect, fault, proceed)
    else:
        connect.fail(errno.ECONNREFUSED)


def left_over(worker: Worker) -> dict[int, int]:
    """Return the inodes of the placeholder sockets that an earlier worker left connecting, by cookie."""
    with suppress(OSError):
        return sock_diag.tcp_connecting_to(worker.diag, pack(placeholder.LOOPBACK))
    return {}


def recover(worker: Worker, program: TrappedProgram, placeholders: Mapping[int, int]) -> None:
    """Restart this program's pending connects. `placeholders` is the result of `left_over`."""
    for cookie, inode in placeholders.items():
        end = worker.ends.get(cookie)
        if end is not None and end.program == program.number and end.kind == REMOTE:
            finder = SocketFinder(namespace.of_socket(program.diag.fileno()), inode)
            if (fd := finder.copy()) >= 0:
                with closing(_socket.socket(fileno=fd)) as sock:
                    _recover(worker, program, end, finder, sock)


def _recover(worker: Worker, program: TrappedProgram, end: End, finder: SocketFinder, sock: _socket.socket) -> None:
    end.in_progress = False
    end.options = read_options(sock, [*end.options, *_COMMON_OPTIONS])
    try:
        peer = placeholder.new_peer(placeholder.peer_port(sock))
    except OSError:
        placeholder.fail(sock)
        return
    connect = BackgroundConnect(worker, program, end, finder, sock.getsockname()[1], peer)
    if program.options.wait_for:
        wait_for.retarget(connect)
        if wait_for.is_missing(worker, program, *end.peer):
            deadline = time.monotonic() + program.options.wait_timeout
            wait_for.in_background(connect, deadline, partial(after_waiting, connect, 0))
            return
    if worker.table.has_faults():
        from appswitch.trap.calls import faults  # imported late, because most switches have no faults

        if (fault := faults.holding(worker, program, *end.peer)) is not None:
            faults.hold(connect, fault, partial(resolve, connect, clock.now(), 0))
            return
    resolve(connect, clock.now())
