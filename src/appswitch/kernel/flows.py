"""Moves the flows that the hooks have counted into `appswitch flows` and `denials`."""

from __future__ import annotations

import errno
from collections.abc import Callable, Mapping

from appswitch.kernel import layout
from appswitch.kernel.clients import Client, Clients
from appswitch.kernel.directory import Backend, Instance
from appswitch.kernel.hooks import Hooks
from appswitch.model import flow as flows
from appswitch.model.address import unpack
from appswitch.model.flow import Flow
from appswitch.model.policy.party import outsider
from appswitch.model.routing.egress import OUTSIDE, Nobody, Virtual, leave
from appswitch.model.routing.resolve import Audited, Deny, Egress, Reach, where
from appswitch.model.service import TCP
from appswitch.table.outcomes import Outcomes
from appswitch.table.store import Table

_CHANGED = "the policy of a moment ago"
_NO_ROUTES = "the program's routes do not fit into the kernel's map"


class FlowReader:
    """The hooks report only an errno, so the rule comes from deciding again. `count` adds to a counter."""

    def __init__(
        self, table: Table, hooks: Hooks, clients: Clients, virtual: Virtual, count: Callable[..., object]
    ) -> None:
        self._table, self._hooks, self._clients, self._virtual, self._count = table, hooks, clients, virtual, count
        self._outcomes = Outcomes(table, count)

    def read(self, backends: Mapping[Instance, Backend]) -> set[str]:
        """Returns the addresses of the hosts to which connects have failed."""
        keys = self._hooks.flows.keys()
        by_id = {backend.id: instance for instance, backend in backends.items()} if keys else {}
        failed = set()
        for key in keys:
            destination, id_, number, port, error = layout.FLOW.unpack(key)
            (count,) = layout.U64.unpack(self._hooks.flows.take(key) or bytes(8))
            if (client := self._clients.by_number.get(number)) is not None:
                flow = self._flow(client, number, (destination, port), error, id_, by_id.get(id_))
                self._outcomes.add_many(flow, count)
                if counter := _counter(flow):
                    self._count(counter, count - (counter == "denied"))  # listing the denial has counted one
            if error and id_ in by_id:
                failed.add(backends[by_id[id_]].address)
        return failed

    def _flow(
        self, client: Client, number: int, to: tuple[bytes, int], error: int, id_: int, instance: Instance | None
    ) -> Flow:
        who, (destination, port), table = client.identity, to, self._table
        vip = where(who, destination)[0]
        flow = Flow(who.label, number, next(iter(table.names_of(vip) or ()), None), unpack(destination), port, TCP)
        decision = self._clients.decide(client, destination, port)
        if error == errno.ENOBUFS:
            return flow.ended(error)._replace(rule=_NO_ROUTES)
        if id_:
            if isinstance(decision, Audited):
                self._outcomes.audit_reach(decision, number, port)
            for row in decision.instances if isinstance(decision, Reach) else ():
                if (row.host, row.instance) == instance:
                    assert isinstance(decision, Reach)
                    return flows.reached(number, decision, row, flows.KERNEL).ended(error)
            return flow._replace(transport=flows.KERNEL).ended(error)  # its server has exited already
        if isinstance(decision, Egress):
            access = table.policy.access()
            verdict = access.verdict(access.party(who), outsider(destination), port, TCP)
            left = leave(destination, self._virtual, denied=client.egress == "deny", verdict=verdict)
            if isinstance(left, Nobody):
                return flow.refused(flows.NO_OWNER)
            if error != errno.EACCES:
                self._outcomes.audit(verdict, access.party(who), number, OUTSIDE, to)
                return flow.judged(verdict._replace(allowed=True), "egress").ended(error)
            decision = left if isinstance(left, Deny) else Deny(_CHANGED, OUTSIDE)
        if error == errno.EACCES:
            denial = decision if isinstance(decision, Deny) else Deny(_CHANGED, flow.service or flow.destination)
            self._outcomes.denied(who, denial.service, to, denial.rule, program=number)
            return flow.to_part(denial.service).denied(denial.rule)
        rows, _ = table.lookup(vip, port)
        return flow.to_part(rows[0].label if rows else None).refused(flows.refusal_reason(rows))


def _counter(flow: Flow) -> str | None:
    if flow.verdict in flows.PASSED:
        return flow.transport
    return {flows.DENIED: "denied", flows.REFUSED: "refused"}.get(flow.verdict)
