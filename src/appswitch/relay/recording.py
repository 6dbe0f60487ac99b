"""Records how programs' conversations begin (table.outcomes)."""

from __future__ import annotations

from appswitch.linux import clock
from appswitch.model.address import unpack
from appswitch.model.containers.sandbox import Routed
from appswitch.model.flow import NO_OWNER, Flow, reached, refusal_reason
from appswitch.model.policy.groups import Verdict
from appswitch.model.routing.resolve import Deny, Reach, where
from appswitch.model.service import UDP, Service
from appswitch.relay.packets import Packet, Reason, stored
from appswitch.relay.program import Program
from appswitch.table.outcomes import Outcomes
from appswitch.table.store import Table


class Recording:
    def __init__(self, table: Table, outcomes: Outcomes) -> None:
        self._table, self._recorder, self._began = table, outcomes, 0

    def begin(self) -> None:
        """The relay begins to decide."""
        self._began = clock.now()

    def reached(self, program: Program, reach: Reach, row: Service) -> None:
        self._recorder.add(reached(program.id, reach, row, "remote" if row.remote else "relay"), self._began)

    def left(self, program: Program, packet: Packet, verdict: Verdict) -> None:
        transport = "gateway" if program.by_gateway else "egress"
        self._recorder.add(self._flow(program, packet).judged(verdict, transport), self._began)

    def routed(self, program: Program, packet: Packet, routed: Routed) -> None:
        flow = self._flow(program, packet)._replace(service=routed.service)
        self._recorder.add(flow.judged(routed.verdict, "egress"), self._began)

    def found(self, program: Program, packet: Packet, host: str, instance: int) -> None:
        """Another host was asked who takes it."""
        self._recorder.add(self._flow(program, packet)._replace(transport="remote", host=host, instance=instance))

    def denied(self, program: Program, packet: Packet, denial: Deny) -> None:
        assert program.identity is not None
        to = stored(packet.destination), packet.port
        flow = self._flow(program, packet)
        if flow.service is None and self._table.sandboxes.at(to[0], None) is not None:
            flow = flow._replace(service=denial.service)
        self._recorder.denied(program.identity, denial.service, to, denial.rule, flow)

    def refused(self, program: Program, packet: Packet, reason: Reason) -> None:
        if reason is Reason.POLICY:
            self._recorder.add(self._flow(program, packet).denied("the policy of the server's host"))
        elif reason is Reason.PORT:
            assert program.identity is not None
            rows, _ = self._table.lookup(where(program.identity, stored(packet.destination))[0], packet.port, UDP)
            flow = self._flow(program, packet).to_part(rows[0].label if rows else None)
            self._recorder.add(flow.refused(refusal_reason(rows)))
        else:
            self._recorder.add(self._flow(program, packet).refused(NO_OWNER))

    def _flow(self, program: Program, packet: Packet) -> Flow:
        who, destination = program.identity, stored(packet.destination)
        assert who is not None
        name = next(iter(self._table.names_of(where(who, destination)[0]) or ()), None)
        return Flow(who.label, program.id, name, unpack(destination), packet.port, UDP)
