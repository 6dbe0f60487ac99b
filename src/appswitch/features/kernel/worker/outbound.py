"""Routes the connects that a program's BPF programs (*hooks*) could not complete, and redirected to the worker.

A server on this host gets the accepted socket itself. For any other, and for a container, the gateway process copies
the data (`splice`).
The program's connect() has already succeeded, so it sees a failure as a reset. A `Reach` is the decision to connect to
a service, and `rows` are its instances.
"""

from __future__ import annotations

import _socket
import errno
import os
import select
import socket

from appswitch.features.kernel import layout
from appswitch.features.kernel.hooks import Hooks
from appswitch.features.kernel.worker.inbound import splice
from appswitch.linux.events import clock
from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model.address import is_loopback
from appswitch.model.routing.results import Reach
from appswitch.model.service import Service
from appswitch.model.telemetry.flow import FALLBACK, Flow
from appswitch.peer import tcp
from appswitch.peer.handoff import Note
from appswitch.table.connections.ends import REMOTE, End
from appswitch.trap.calls import detached_route
from appswitch.trap.calls.connect import dns_delivery
from appswitch.trap.inbound import ingress_delivery
from appswitch.trap.program import Failure, TrappedProgram
from appswitch.trap.transports import detached_egress, full_queue, remote
from appswitch.trap.transports.attempt import flow_of
from appswitch.trap.transports.background import DetachedConnect
from appswitch.trap.transports.local_failover import offer
from appswitch.trap.worker import Worker


class FallbackPort:
    """The loopback listener that gets one program's redirected connects. BPF keeps others out. Owns `fd`."""

    def __init__(self, worker: Worker, program: TrappedProgram, hooks: Hooks, fd: int) -> None:
        self._worker = worker
        self._program = program
        self._hooks = hooks
        self._acceptor = Acceptor(worker.events, fd, self._on_accept, worker.handle_fd_shortage)
        self._acceptor.start()

    def close(self) -> None:
        """Drain the queue and close, because the program may have connected and written just before it exited."""
        self._acceptor.start()
        while self._acceptor.accept_pending():
            pass
        self._acceptor.stop()
        os.close(self._acceptor.fd)

    def _on_accept(self, fd: int, _address: object) -> None:
        near = tcp.socket_of(fd)
        state = self._hooks.state(near)
        if state.path == layout.FALLBACK:
            # `state` describes the accepted socket, so its peer is the program.
            local = (state.peer, state.peer_port)
            peer = (state.local, state.local_port)
            end = End(0, self._program.number, REMOTE, socket.AF_INET, server=False, local=local, peer=peer)
            _FallbackConnect(self._worker, self._program, end, near).start()
        else:
            tcp.reset(near)


class _FallbackConnect(DetachedConnect):
    """One redirected connect. `near` is the worker's side of the program's connection; `end` has its addresses."""

    def __init__(self, worker: Worker, program: TrappedProgram, end: End, near: _socket.socket) -> None:
        super().__init__(worker, program, end)
        self._near = near
        self._started_at = clock.now()
        self._note = Note(REMOTE, *end.local, *end.peer)

    def succeed(self, real: _socket.socket) -> None:
        if self.veto():
            tcp.reset(real)
            tcp.reset(self._near)
        else:
            splice(self.worker, self._near, real)

    def fail(self, code: int) -> None:
        tcp.reset(self._near)

    def start(self) -> None:
        if self.end.peer[1] == DNS_PORT:
            self._connect_to_resolver()
        elif not (self.worker.table.has_faults() and self._inject()):
            self._route()

    def _route(self, rule: str = "") -> None:
        detached_route.execute(self, self._started_at, self._connect_to_service, self._dial_outside, rule=rule)

    def _inject(self) -> bool:
        """Reset or hold the connection, if an injected fault takes it. Otherwise return False."""
        from appswitch.trap.calls import faults  # imported late, because most switches have no faults

        if (fault := faults.take(self.worker, self.program, *self.end.peer, source_port=self.end.local[1])) is None:
            return False
        if not fault.holds:
            self.fail(errno.ECONNREFUSED)
            return True
        events = self.worker.events

        def on_closed(_events: int) -> None:
            events.unwatch(self._near, handle)
            self.abort()
            self.fail(errno.ECONNABORTED)

        def proceed(rule: str) -> None:
            events.unwatch(self._near, handle)
            self._route(rule)

        # A delayed client may have sent its request and shut down. One that hangs has given up by then.
        handle = events.watch(self._near.fileno(), on_closed, select.EPOLLERR if fault.delay else select.EPOLLRDHUP)
        faults.hold(self, fault, proceed)
        return True

    def _connect_to_resolver(self) -> None:
        try:
            with dns_delivery(self.program, self.end.peer[0]) as deliver:
                deliver(self._near.fileno(), self._note)
        except (Failure, OSError):
            tcp.reset_on_close(self._near)
        self._near.close()

    def _connect_to_service(self, reach: Reach, _routed_port: int) -> None:
        worker = self.worker
        port = self.end.peer[1]
        self._note = self._note._replace(server=reach.destination) if reach.is_redirected else self._note
        rows = worker.balancer.order(reach, self.program)
        worker.balancer.count(rows)
        if any(not row.remote and "sandbox" in (worker.table.program(row.program) or ()) for row in rows):
            self._replace_socket()
        taken, full, remote_rows = offer(
            worker, rows, lambda row: ingress_delivery.deliver_to(worker, row, self._near, self._note)
        )
        if taken is not None:
            self._delivered(reach, taken[0])
        elif remote_rows:
            if is_loopback(self.end.local[0]) != is_loopback(reach.destination):  # other hosts refuse such a pair
                self.end.local = reach.source, self.end.local[1]
            remote.dial(self, reach, port, remote_rows, self._started_at, FALLBACK)
        elif full:
            full_queue.put(worker, full[0], self._near.fileno(), self._note, self.program)
            self._delivered(reach, full[0])
        else:
            worker.counters.add("refused")
            worker.flows.add(flow_of(worker, self.program, *self.end.peer).refused(), self._started_at)
            self.fail(errno.ECONNREFUSED)

    def _replace_socket(self) -> None:
        """Continue on a socket of the switch's control group, because `socket_guard` covers no other."""
        try:
            ours, theirs = tcp.loopback_pair()
        except OSError:
            self.fail(errno.ENOBUFS)
            raise
        splice(self.worker, self._near, ours)
        self._near = theirs

    def _delivered(self, reach: Reach, row: Service) -> None:
        self.worker.counters.add("fallback")
        self.worker.flows.reached(self.program.number, reach, row, FALLBACK, self._started_at)
        self._near.close()

    def _dial_outside(self, flow: Flow) -> None:
        detached_egress.dial(self, self._started_at, flow._replace(transport=FALLBACK))
