"""Records the connects of `--generator kernel` programs for `appswitch flows` and `appswitch denials`.

BPF programs (the *hooks*) answer those connects, and count them in a map by program, destination, chosen listener and
errno. A `Flow` is the record of one such entry. The map does not say which policy rule applied, so the route is decided
again here: `Reach` (an instance of a service), `GoOutside`, `Deny` (by policy) or `Refuse`.
"""

import errno
from collections.abc import Callable, Mapping

from appswitch.features.kernel import layout
from appswitch.features.kernel.compiler.clients import HookedProgram, RouteMaps
from appswitch.features.kernel.compiler.directory import Backend, Instance
from appswitch.features.kernel.hooks import Hooks
from appswitch.model.address import unpack
from appswitch.model.routing.egress import OUTSIDE
from appswitch.model.routing.results import Deny, GoOutside, Reach, Refuse
from appswitch.model.service import TCP
from appswitch.model.telemetry import flow as flows
from appswitch.model.telemetry.flow import Flow
from appswitch.table import redirects
from appswitch.table.store import Table
from appswitch.table.telemetry.outcomes import Outcomes
from appswitch.table.telemetry.port_hints import with_other_family

#: A packed destination address and its port.
_Target = tuple[bytes, int]
#: These are shown in place of a policy rule.
_EARLIER_POLICY = "the policy of a moment ago"
_NO_ROUTES = "the program's routes do not fit into the kernel's map"


class FlowReader:
    """Turns the hooks' counts into flows. `count` adds to the switch's counter with a given name."""

    def __init__(self, table: Table, hooks: Hooks, route_maps: RouteMaps, count: Callable[..., object]) -> None:
        self._table, self._hooks, self._route_maps, self._count = table, hooks, route_maps, count
        self._outcomes = Outcomes(table, count)

    def read(self, backends: Mapping[Instance, Backend]) -> set[str]:
        """Drain the hooks' flow map. Return the addresses of the hosts to which connects have failed."""
        keys = self._hooks.flows.keys()
        by_id = {backend.id: instance for instance, backend in backends.items()} if keys else {}
        failed = set()
        for key in keys:
            # `backend_id` identifies the listener that the hook chose, and is 0 if it chose none.
            destination, backend_id, program, port, error = layout.FLOW.unpack(key)
            (count,) = layout.U64.unpack(self._hooks.flows.take(key) or bytes(8))
            instance, target = by_id.get(backend_id), (destination, port)
            if (client := self._route_maps.by_number.get(program)) is not None:
                self._record(self._flow(client, target, error, instance, chose_listener=bool(backend_id)), count)
            if error and instance is not None:
                failed.add(backends[instance].address)
        return failed

    def _record(self, flow: Flow, count: int) -> None:
        self._outcomes.add_many(flow, count)
        if flow.verdict == flows.DENIED:
            self._count("denied", count - 1)  # `Outcomes.denied` has already counted one
        elif flow.verdict == flows.REFUSED and flow.rule != flows.ONLY_IPV4:
            self._count("refused", count)
        elif flow.verdict in flows.PASSED and flow.transport:
            self._count(flow.transport, count)

    def _flow(
        self, client: HookedProgram, target: _Target, error: int, instance: Instance | None, *, chose_listener: bool
    ) -> Flow:
        """Return one map entry's flow, and record any denial or audit. `instance` is the chosen one, if still known."""
        identity, program, (destination, port) = client.identity, client.number, target
        name = redirects.service_name(self._table, identity, destination)
        flow = Flow(identity.label, program, name, unpack(destination), port, TCP)
        decision = self._route_maps.decide(client, destination, port)
        if error == errno.ENOBUFS:  # the hook found no route map
            return flow.ended(error)._replace(rule=_NO_ROUTES)
        if chose_listener:
            if isinstance(decision, Reach):
                self._outcomes.audit_decision(decision, program, target)
                for row in decision.instances:
                    if (row.host, row.instance) == instance:
                        return flows.reached(program, decision, row, flows.KERNEL).ended(error)
            return flow._replace(transport=flows.KERNEL).ended(error)  # its server has already exited
        if error == errno.EACCES:  # the hook denied it, even if the current policy would not
            service = OUTSIDE if isinstance(decision, GoOutside) else flow.service or flow.destination
            denial = decision if isinstance(decision, Deny) else Deny(_EARLIER_POLICY, service)
            self._outcomes.denied(identity, denial.service, target, denial.rule, program=program)
            return flow.decided(denial)
        if isinstance(decision, GoOutside):
            self._outcomes.audit_decision(decision, program, target)
            return flow.decided(decision).ended(error)
        if isinstance(decision, Refuse) and error:
            return with_other_family(self._table, identity, destination, flow.decided(decision))
        # The table has changed since the hook decided, so only the errno tells whether it refused or let it outside.
        is_refusal = error in (errno.ECONNREFUSED, errno.EHOSTUNREACH)
        return flow.refused() if is_refusal else flow._replace(transport="egress").ended(error)
