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
from appswitch.model.routing.decision import Deny, Leave, Reach, Refuse
from appswitch.model.routing.egress import OUTSIDE
from appswitch.model.routing.resolve import where
from appswitch.model.service import TCP
from appswitch.table.outcomes import Outcomes
from appswitch.table.store import Table

_CHANGED = "the policy of a moment ago"
_NO_ROUTES = "the program's routes do not fit into the kernel's map"


class FlowReader:
    """The hooks report only an errno, so the rule comes from deciding again. `count` adds to a counter."""

    def __init__(self, table: Table, hooks: Hooks, clients: Clients, count: Callable[..., object]) -> None:
        self._table, self._hooks, self._clients, self._count = table, hooks, clients, count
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
            if isinstance(decision, Reach):
                self._outcomes.audit_decision(decision, number, to)
            for row in decision.instances if isinstance(decision, Reach) else ():
                if (row.host, row.instance) == instance:
                    assert isinstance(decision, Reach)
                    return flows.reached(number, decision, row, flows.KERNEL).ended(error)
            return flow._replace(transport=flows.KERNEL).ended(error)  # its server has exited already
        if error == errno.EACCES:
            service = OUTSIDE if isinstance(decision, Leave) else flow.service or flow.destination
            denial = decision if isinstance(decision, Deny) else Deny(_CHANGED, service)
            self._outcomes.denied(who, denial.service, to, denial.rule, program=number)
            return flow.decided(denial)
        if isinstance(decision, Leave):
            self._outcomes.audit_decision(decision, number, to)
            return flow.decided(decision).ended(error)
        if isinstance(decision, Refuse) and error:
            return flow.decided(decision)
        # The table has changed since the hook decided.
        is_refusal = error in (errno.ECONNREFUSED, errno.EHOSTUNREACH)
        return flow.refused() if is_refusal else flow._replace(transport="egress").ended(error)


def _counter(flow: Flow) -> str | None:
    if flow.verdict in flows.PASSED:
        return flow.transport
    return {flows.DENIED: "denied", flows.REFUSED: "refused"}.get(flow.verdict)
