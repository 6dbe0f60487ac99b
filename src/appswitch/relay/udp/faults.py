"""Applies injected faults (`appswitch fault`) to UDP. The relay imports this module when it meets the first.

A datagram that a fault takes begins no conversation, so the next one is judged again, and nothing is offloaded.

`--rate` selects conversations and not single datagrams: once one datagram has passed, the rest of its conversation
passes too. Datagrams that a program sends to its own ports are never affected.

`--cut` ends the open conversations, and the client's next datagram begins a new one.
"""

from collections.abc import Callable, Iterable

from appswitch.dns.forward import Stats
from appswitch.model import faults
from appswitch.model.faults import InjectedFault
from appswitch.model.routing.route import Caller
from appswitch.model.service import UDP
from appswitch.model.telemetry.flow import FAILED, REFUSED
from appswitch.relay.packets.packets import Packet, Reason, table_form
from appswitch.relay.program import RelayProgram
from appswitch.relay.udp.conntrack import FlowTable, Key, UdpFlow
from appswitch.relay.udp.recording import ConversationRecorder
from appswitch.table.fault_matching import FaultMatcher
from appswitch.table.outside.outside_names import OutsideNames
from appswitch.table.store import Table


class DatagramFaults:
    def __init__(
        self,
        table: Table,
        names: OutsideNames,
        flows: FlowTable,
        recorder: ConversationRecorder,
        stats: Stats,
        last_applied: int,
    ) -> None:
        self._table = table
        self._matcher = FaultMatcher(table, names)
        self._flows = flows
        self._recorder = recorder
        self._stats = stats
        #: The highest ID of a fault whose open conversations were ended.
        self._last_applied = last_applied

    def matching(self, program: RelayProgram, packet: Packet) -> list[InjectedFault]:
        return self._matcher.matching(_client(program), table_form(packet.destination), packet.port, UDP)

    def take(self, program: RelayProgram, packet: Packet, matching: list[InjectedFault]) -> bool:
        """Refuse or drop the first datagram of a conversation and return True, if one of these faults takes it."""
        if packet.is_resumed:  # it only stands for a conversation of the previous relay
            return True
        try:
            fault = self._table.faults.take(matching)
        except OSError:  # the disk is full, so the hit cannot be counted
            return True
        if fault is None:
            return False
        self._stats.add("injected_faults")
        is_refused = fault.effect == faults.REFUSE
        self._recorder.injected(program, packet, REFUSED if is_refused else FAILED, fault.reason)
        if is_refused:
            program.refuse(packet, Reason.PORT)
        return True

    def end_conversations(self, program_by_id: Callable[[int], RelayProgram | None]) -> None:
        """End the open conversations that a new fault applies to, so that their next datagrams meet it."""
        new = [fault for fault in self._table.faults.in_force() if fault.id > self._last_applied]
        self._last_applied = max((fault.id for fault in new), default=self._last_applied)
        if not (new := [fault for fault in new if fault.cut or fault.effect in faults.UDP_EFFECTS]):
            return
        for flow in self._flows.all():
            program = program_by_id(flow.owner) if isinstance(flow.owner, int) else None
            if program is not None and self._applies(new, program, flow):
                self._flows.drop(flow)

    def _applies(self, new: Iterable[InjectedFault], program: RelayProgram, flow: UdpFlow) -> bool:
        client = _client(program)
        candidates = [fault for fault in new if fault.is_from(client.program, client.identity)]
        if not candidates or not flow.keys:
            return False
        _owner, initiators_key = flow.keys[0]
        to = self._matcher.dialed(client, *_destination(initiators_key), UDP)
        return any(fault.to.matches(to) for fault in candidates)


def _client(program: RelayProgram) -> Caller:
    return program.caller._replace(program=program.id, links=program.aliases)


def _destination(key: Key) -> tuple[bytes, int]:
    addresses = key[:-4]
    return table_form(addresses[len(addresses) // 2 :]), int.from_bytes(key[-2:])
