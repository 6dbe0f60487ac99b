"""Records how programs' conversations begin (table.outcomes)."""

from __future__ import annotations

from appswitch.linux import clock
from appswitch.model.address import unpack
from appswitch.model.flow import NO_OWNER, Flow, reached, refusal_reason
from appswitch.model.routing.decision import Deny, Leave, Reach, Refuse
from appswitch.model.routing.resolve import where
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

    def left(self, program: Program, packet: Packet, decision: Leave) -> None:
        self._recorder.add(self._flow(program, packet).decided(decision), self._began)

    def found(self, program: Program, packet: Packet, host: str, instance: int) -> None:
        """Another host was asked who takes it."""
        self._recorder.add(self._flow(program, packet)._replace(transport="remote", host=host, instance=instance))

    def rejected(self, program: Program, packet: Packet, decision: Deny | Refuse) -> None:
        assert program.identity is not None
        to = stored(packet.destination), packet.port
        flow = self._flow(program, packet)
        if isinstance(decision, Deny) and flow.service is None and self._table.sandboxes.at(to[0], None) is not None:
            flow = flow._replace(service=decision.service)
        self._recorder.rejected(program.identity, decision, to, flow)

    def refused(self, program: Program, packet: Packet, reason: Reason) -> None:
        """Record the answer of the other hosts, which were asked for a receiver."""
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
