"""Records the outcome of each new UDP conversation, for `appswitch flows` (see table.telemetry.outcomes)."""

from appswitch.linux.events import clock
from appswitch.model.address import unpack
from appswitch.model.routing.ping import SERVERS_POLICY
from appswitch.model.routing.resolve import vip_and_destination
from appswitch.model.routing.results import Deny, GoOutside, Reach, Refuse
from appswitch.model.service import UDP, Service
from appswitch.model.telemetry.flow import NO_OWNER, Flow, refusal_reason
from appswitch.relay.packets.packets import Packet, Reason, table_form
from appswitch.relay.program import RelayProgram
from appswitch.table import redirects
from appswitch.table.store import Table
from appswitch.table.telemetry.outcomes import Outcomes
from appswitch.table.telemetry.port_hints import with_other_ports


class ConversationRecorder:
    def __init__(self, table: Table, outcomes: Outcomes) -> None:
        self._table, self._outcomes, self._started_at = table, outcomes, 0

    def begin(self) -> None:
        """Note when the routing of a conversation starts, so that its duration can be recorded."""
        self._started_at = clock.now()

    def reached(self, program: RelayProgram, reach: Reach, row: Service) -> None:
        """Record a conversation that the routing decision `reach` has led to the service instance `row`."""
        self._outcomes.reached(program.id, reach, row, "remote" if row.host else "relay", self._started_at)

    def describe_outside(self, program: RelayProgram, packet: Packet, decision: GoOutside) -> Flow:
        """Return the record for `went_outside`."""
        return self._flow(program, packet).decided(decision)

    def went_outside(self, record: Flow) -> None:
        self._outcomes.add(record, self._started_at)

    def found_remotely(self, program: RelayProgram, packet: Packet, host: str, instance: int) -> None:
        self._outcomes.add(self._flow(program, packet)._replace(transport="remote", host=host, instance=instance))

    def rejected(self, program: RelayProgram, packet: Packet, decision: Deny | Refuse) -> None:
        assert program.identity is not None
        address, flow = table_form(packet.destination), self._flow(program, packet)
        # An address that a container engine assigned has no name in the table, but the denial has one.
        if (
            isinstance(decision, Deny)
            and flow.service is None
            and self._table.engine_namespaces.at(address, None) is not None
        ):
            flow = flow._replace(service=decision.service)
        self._outcomes.rejected(program.identity, decision, (address, packet.port), flow)

    def injected(self, program: RelayProgram, packet: Packet, verdict: str, reason: str) -> None:
        """Record a datagram that an injected fault has refused or dropped."""
        self._outcomes.add(self._flow(program, packet)._replace(verdict=verdict, rule=reason))

    def refused_remotely(self, program: RelayProgram, packet: Packet, reason: Reason) -> None:
        if reason is Reason.POLICY:
            self._outcomes.add(self._flow(program, packet).denied(SERVERS_POLICY))
        elif reason is Reason.PORT:
            assert program.identity is not None
            vip, _ = vip_and_destination(program.identity, table_form(packet.destination))
            rows, _ = self._table.lookup(vip, packet.port, UDP)
            flow = self._flow(program, packet).to_part(rows[0].label if rows else None).refused(refusal_reason(rows))
            self._outcomes.add(with_other_ports(self._table, program.identity, table_form(packet.destination), flow))
        else:
            self._outcomes.add(self._flow(program, packet).refused(NO_OWNER))

    def _flow(self, program: RelayProgram, packet: Packet) -> Flow:
        """Return the flow record for this packet, without an outcome."""
        identity, destination = program.identity, table_form(packet.destination)
        assert identity is not None
        name = redirects.service_name(self._table, identity, destination)
        return Flow(identity.label, program.id, name, unpack(destination), packet.port, UDP)
