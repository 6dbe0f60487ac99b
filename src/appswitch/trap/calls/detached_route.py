"""Executes the routing decision for a `DetachedConnect`, which no trapped call is waiting for."""

from __future__ import annotations

import errno
from collections.abc import Callable
from functools import partial

from appswitch.model.flow import NO_LISTENER, Flow
from appswitch.model.routing import cluster_ip
from appswitch.model.routing.results import ByGateway, Deny, Leave, Reach, Refuse, found_service
from appswitch.trap.calls import unknown_port
from appswitch.trap.transports.attempt import flow_of
from appswitch.trap.transports.background import DetachedConnect
from appswitch.trap.transports.gateway import GatewayConnect


def execute(
    connect: DetachedConnect,
    started_at: int,
    reach: Callable[[Reach, int], None],
    direct: Callable[[Flow], None] | None = None,
) -> None:
    """Route and start the connect: `reach` connects to a service, `direct` to the outside (refused if None)."""
    worker, program, (address, port) = connect.worker, connect.program, connect.end.peer
    decision, flow = worker.decide(program, address, port), partial(flow_of, worker, program, address, port)
    if isinstance(decision, cluster_ip.Translate):
        choices = cluster_ip.choices(decision.service, (address, port), 0, partial(worker.decide, program))
        usable = (choice for choice in choices if found_service(choice.decision))
        address, port, decision = next(usable, (address, port, Refuse(NO_LISTENER)))
    worker.flows.audit_decision(decision, program.number, (address, port))
    if isinstance(decision, Reach):
        reach(decision, port)
    elif isinstance(decision, ByGateway):
        GatewayConnect(connect, decision, flow().decided(decision), started_at).start()
    elif isinstance(decision, Leave) and direct is not None:
        direct(flow().decided(decision))
    else:
        failure = decision if isinstance(decision, Deny | Refuse) else Refuse(NO_LISTENER)
        if failure.error == errno.ECONNREFUSED and (until := unknown_port.deadline(worker, program, address, port)):
            unknown_port.wait(connect, until, flow(), started_at, partial(execute, connect, started_at, reach, direct))
        else:
            worker.flows.rejected(program.identity, failure, (address, port), flow(), started_at)
            connect.fail(failure.error)
