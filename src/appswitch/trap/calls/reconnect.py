"""Resolves a `background` connect anew, without a call: when its port has become known, and in the next worker."""

from __future__ import annotations

import _socket
import errno
from collections.abc import Mapping
from contextlib import closing, suppress
from functools import partial

from appswitch.linux import clock, namespace, placeholder, sock_diag
from appswitch.model.address import pack
from appswitch.model.policy.party import outsider
from appswitch.model.routing import cluster_ip
from appswitch.model.routing.egress import OUTSIDE
from appswitch.model.routing.resolve import Audited, Deny, Egress, Reach
from appswitch.model.service import TCP
from appswitch.table.ends import REMOTE, End
from appswitch.trap import options
from appswitch.trap.calls import unknown_port
from appswitch.trap.program import TrappedProgram, read_options
from appswitch.trap.socket_finder import SocketFinder
from appswitch.trap.transports import remote
from appswitch.trap.transports.attempt import flow_of
from appswitch.trap.transports.background import BackgroundConnect
from appswitch.trap.transports.gateway import GatewayConnect
from appswitch.trap.worker import Worker

#: Which options were set is not stored, so the next worker copies those that programs commonly set.
_COMMON_OPTIONS = [
    (_socket.IPPROTO_IP, _socket.IP_TOS),
    *((_socket.IPPROTO_TCP, name) for name in (_socket.TCP_NODELAY, _socket.TCP_USER_TIMEOUT)),
    *((_socket.IPPROTO_TCP, name) for name in (_socket.TCP_KEEPIDLE, _socket.TCP_KEEPINTVL, _socket.TCP_KEEPCNT)),
]


def resolve(connect: BackgroundConnect, began: int) -> None:
    worker, program, (destination, port) = connect.worker, connect.program, connect.end.peer
    decision, flow = worker.decide(program, destination, port), flow_of(worker, program, destination, port)
    access = worker.table.policy.access()
    if isinstance(decision, cluster_ip.ClusterIp):
        choices = cluster_ip.choices(decision, 0, partial(worker.decide, program))
        usable = (choice for choice in choices if isinstance(choice.decision, Reach | Deny))
        destination, port, decision = next(usable, (destination, port, decision))
    if isinstance(decision, Audited):
        worker.flows.audit_reach(decision, program.number, port)
    if isinstance(decision, Reach):
        rows = worker.balancer.order(decision, program)
        worker.balancer.count(rows)
        remote.dial(connect, decision, port, rows, began)
    elif isinstance(decision, Deny):
        worker.flows.denied(program.identity, decision.service, (destination, port), decision.rule, flow, began)
        connect.fail(errno.EACCES)
    elif (
        isinstance(decision, Egress) and program.options.egress == options.GATEWAY and destination not in worker.virtual
    ):
        verdict = access.verdict(access.party(program.identity), outsider(destination), port, TCP)
        if verdict.allowed:
            GatewayConnect(
                connect, worker.gateways_for(program, destination), flow.judged(verdict, "gateway"), began
            ).start()
        else:
            worker.flows.denied(program.identity, OUTSIDE, (destination, port), verdict.rule, flow, began)
            connect.fail(errno.EACCES)
    else:
        until = unknown_port.deadline(worker, program, destination, port) or 0.0
        unknown_port.wait(connect, until, flow, began, lambda: resolve(connect, began))


def left_over(worker: Worker) -> dict[int, int]:
    """The inodes of the placeholders that an earlier worker has left pending, by cookie."""
    with suppress(OSError):
        return sock_diag.tcp_connecting_to(worker.diag, pack(placeholder.LOOPBACK))
    return {}


def recover(worker: Worker, program: TrappedProgram, placeholders: Mapping[int, int]) -> None:
    """Start this program's pending connects again. `placeholders`: from `left_over`."""
    for cookie, inode in placeholders.items():
        end = worker.ends.get(cookie)
        if end is not None and end.program == program.number and end.kind == REMOTE:
            holder = SocketFinder(namespace.of_socket(program.diag.fileno()), inode)
            if (fd := holder.copy()) >= 0:
                with closing(_socket.socket(fileno=fd)) as sock:
                    _recover(worker, program, end, holder, sock)


def _recover(worker: Worker, program: TrappedProgram, end: End, holder: SocketFinder, sock: _socket.socket) -> None:
    end.in_progress, end.options = False, read_options(sock, _COMMON_OPTIONS)
    try:
        peer = placeholder.new_peer(placeholder.peer_port(sock))
    except OSError:
        placeholder.fail(sock)
        return
    resolve(BackgroundConnect(worker, program, end, holder, sock.getsockname()[1], peer), clock.now())
