"""Reads the connects that the BPF hooks have counted, and records them for `appswitch flows` and `denials`.

A `gate_id` is the `Backend.id` of the service instance that the hook chose, or 0 if it chose none. A `Leave` is the
decision to connect outside the virtual network.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Mapping

from appswitch.kernel import layout
from appswitch.kernel.clients import HookedProgram, RouteMaps
from appswitch.kernel.directory import Backend, Instance
from appswitch.kernel.hooks import Hooks
from appswitch.model import flow as flows
from appswitch.model.address import unpack
from appswitch.model.flow import Flow
from appswitch.model.routing.egress import OUTSIDE
from appswitch.model.routing.resolve import vip_and_destination
from appswitch.model.routing.results import Deny, Leave, Reach, Refuse
from appswitch.model.service import TCP
from appswitch.table.outcomes import Outcomes
from appswitch.table.store import Table

_EARLIER_POLICY = "the policy of a moment ago"
_NO_ROUTES = "the program's routes do not fit into the kernel's map"


class FlowReader:
    """Turns the hooks' counts into flows. They report only an errno, so routing is repeated here to find the rule."""

    def __init__(self, table: Table, hooks: Hooks, route_maps: RouteMaps, count: Callable[..., object]) -> None:
        self._table, self._hooks, self._route_maps, self._count = table, hooks, route_maps, count
        self._outcomes = Outcomes(table, count)

    def read(self, backends: Mapping[Instance, Backend]) -> set[str]:
        """Drain the hooks' flow map. Return the addresses of the hosts to which connects have failed."""
        keys = self._hooks.flows.keys()
        by_id = {backend.id: instance for instance, backend in backends.items()} if keys else {}
        failed = set()
        for key in keys:
            destination, gate_id, number, port, error = layout.FLOW.unpack(key)
            (count,) = layout.U64.unpack(self._hooks.flows.take(key) or bytes(8))
            if (client := self._route_maps.by_number.get(number)) is not None:
                flow = self._flow(client, number, (destination, port), error, gate_id, by_id.get(gate_id))
                self._outcomes.add_many(flow, count)
                if counter := _counter(flow):
                    self._count(counter, count - (counter == "denied"))  # recording the denial has already counted one
            if error and gate_id in by_id:
                failed.add(backends[by_id[gate_id]].address)
        return failed

    def _flow(
        self,
        client: HookedProgram,
        number: int,
        target: tuple[bytes, int],
        error: int,
        gate_id: int,
        instance: Instance | None,
    ) -> Flow:
        """Return one map entry's flow, and record any denial or audit."""
        identity, (destination, port), table = client.identity, target, self._table
        vip = vip_and_destination(identity, destination)[0]
        flow = Flow(identity.label, number, next(iter(table.names_of(vip) or ()), None), unpack(destination), port, TCP)
        decision = self._route_maps.decide(client, destination, port)
        if error == errno.ENOBUFS:
            return flow.ended(error)._replace(rule=_NO_ROUTES)
        if gate_id:
            if isinstance(decision, Reach):
                self._outcomes.audit_decision(decision, number, target)
            for row in decision.instances if isinstance(decision, Reach) else ():
                if (row.host, row.instance) == instance:
                    assert isinstance(decision, Reach)
                    return flows.reached(number, decision, row, flows.KERNEL).ended(error)
            return flow._replace(transport=flows.KERNEL).ended(error)  # its server has already exited
        if error == errno.EACCES:
            service = OUTSIDE if isinstance(decision, Leave) else flow.service or flow.destination
            denial = decision if isinstance(decision, Deny) else Deny(_EARLIER_POLICY, service)
            self._outcomes.denied(identity, denial.service, target, denial.rule, program=number)
            return flow.decided(denial)
        if isinstance(decision, Leave):
            self._outcomes.audit_decision(decision, number, target)
            return flow.decided(decision).ended(error)
        if isinstance(decision, Refuse) and error:
            return flow.decided(decision)
        # The table has changed since the hook decided.
        is_refusal = error in (errno.ECONNREFUSED, errno.EHOSTUNREACH)
        return flow.refused() if is_refusal else flow._replace(transport="egress").ended(error)


def _counter(flow: Flow) -> str | None:
    """Return the name of the counter that this flow increments, if any."""
    if flow.verdict in flows.PASSED:
        return flow.transport
    return {flows.DENIED: "denied", flows.REFUSED: "refused"}.get(flow.verdict)
