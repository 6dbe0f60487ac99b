"""Delivers a program's connection to localhost once its host is known: to a URL's server, or to the program's own.

A `row` describes a listener.
"""

import _socket
from collections.abc import Callable, Sequence

from appswitch.features.apps.worker.opened_targets import OpenedService, OpenedTargets
from appswitch.model.address import LOOPBACK4, LOOPBACK6, is_v4
from appswitch.model.apps import opening, opening_http
from appswitch.model.apps.error_pages import HttpError
from appswitch.model.routing import localhost_urls
from appswitch.model.routing.results import Deny, Reach, Refuse
from appswitch.model.service import Service
from appswitch.model.telemetry import flow
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.trap.inbound.ingress_delivery import deliver_to
from appswitch.trap.program import TrappedProgram
from appswitch.trap.transports import full_queue
from appswitch.trap.transports.attempt import flow_of
from appswitch.trap.transports.local_failover import offer
from appswitch.trap.worker import Worker


class UrlDelivery:
    """The methods give the server a copy of `sock`, its end of the connection. `addresses` is as the client dialed it.

    Unless `rule` is empty, the flow shows it in place of the policy's.
    """

    def __init__(self, worker: Worker, targets: OpenedTargets) -> None:
        self._worker = worker
        self._targets = targets

    def own_route(self, program: TrappedProgram, addresses: ConnectionAddresses) -> Reach | None:
        """Return the route to the program's own localhost, in the family that the client dialed or else the other."""
        for address in (addresses.server, LOOPBACK6 if is_v4(addresses.server) else LOOPBACK4):
            if isinstance(decision := self._worker.decide(program, address, addresses.server_port), Reach):
                return decision
        return None

    def to_own(
        self, program: TrappedProgram, sock: _socket.socket, addresses: ConnectionAddresses, rule: str
    ) -> Service | None:
        """Deliver to the program's own localhost. Return the listener, or None if there is none on this host."""
        worker = self._worker
        tried: set[int] = set()
        while reach := self.own_route(program, addresses):
            ordered = worker.balancer.order(reach, program) if len(reach.instances) > 1 else reach.instances
            if not (rows := [row for row in ordered if not row.remote and row.cookie not in tried]):
                break
            addresses = addresses_at(reach, addresses)
            if row := self._offer(program, reach, rows, sock, dict.fromkeys(rows, addresses).__getitem__, rule):
                return row
            tried.update(row.cookie for row in rows)
        decision = worker.decide(program, addresses.server, addresses.server_port)
        self._record(program, addresses, decision if isinstance(decision, Deny | Refuse) else Refuse(flow.NO_LISTENER))
        return None

    def to_url(
        self,
        program: TrappedProgram,
        sock: _socket.socket,
        addresses: ConnectionAddresses,
        service: OpenedService,
        rule: str,
    ) -> HttpError | None:
        """Deliver to a URL's server, if the program may reach it by name. Otherwise return the error to send."""
        worker = self._worker
        rows = self._targets.listeners(service)
        while best := {row.cookie: row for row in opening.best_listeners(rows, addresses.server)}:
            decision = localhost_urls.route(program.caller, list(best.values()), worker.table.policy.access())
            if isinstance(decision, Deny):
                first = next(iter(best.values()))
                self._record(program, addresses._replace(server=first.vip, server_port=first.port), decision)
                return opening_http.denied_to_program(service.name, decision.rule)
            if not isinstance(decision, Reach):
                break
            allowed = [best[row.cookie] for row in decision.instances]
            ordered = worker.balancer.order_for(allowed, program.identity.vip, program.number)
            if self._offer(program, decision, ordered, sock, lambda row: _addresses_for(program, addresses, row), rule):
                return None
            if not all(worker.backlog_waiters.has_room(row.cookie) for row in ordered):
                worker.counters.add("backlog_full")
                return opening_http.overloaded(service.name)
            rows = [row for row in rows if row.cookie not in best]
        self._record(program, addresses, Refuse(flow.NO_LISTENER, service=service.name))
        return self._targets.why_unserved(service, addresses.server_port, program.identity.uid)

    def _offer(
        self,
        program: TrappedProgram,
        reach: Reach,
        ordered: Sequence[Service],
        sock: _socket.socket,
        addresses_for: Callable[[Service], ConnectionAddresses],
        rule: str,
    ) -> Service | None:
        """Return the instance that has taken the connection, or will when its queue has space, if there is one."""
        worker = self._worker
        worker.balancer.count(ordered)
        taken, full, _ = offer(worker, ordered, lambda row: deliver_to(worker, row, sock, addresses_for(row)))
        if taken is not None:
            row = taken[0]
        elif full and worker.backlog_waiters.has_room(full[0].cookie):
            row = full[0]
            full_queue.put(worker, row, sock.fileno(), addresses_for(row))
        else:
            return None
        worker.counters.add("tcp")
        worker.flows.audit_decision(reach, program.number, (reach.destination, row.port))
        reached = flow.reached(program.number, reach, row, "tcp")
        worker.flows.add(reached._replace(rule=rule or reached.rule))
        return row

    def _record(self, program: TrappedProgram, addresses: ConnectionAddresses, decision: Deny | Refuse) -> None:
        to = addresses.server, addresses.server_port
        self._worker.flows.rejected(program.identity, decision, to, flow_of(self._worker, program, *to))


def addresses_at(own: Reach, dialed: ConnectionAddresses) -> ConnectionAddresses:
    """Return a connection's addresses at the program's own localhost, which may be of the other family."""
    return dialed if own.destination == dialed.server else dialed._replace(client=own.source, server=own.destination)


def _addresses_for(program: TrappedProgram, dialed: ConnectionAddresses, row: Service) -> ConnectionAddresses:
    client, server = localhost_urls.visible_addresses(program.identity, row, dialed.server)
    return dialed._replace(client=client, server=server, server_port=row.port)
