"""Routes datagrams sent to the address that an engine (Docker, Podman) has assigned to a container.

They pass the same policy as datagrams to its virtual IP. Between containers on one network of this host they go from
device to device; all others cross the engine's network. A sandbox is the engine's namespace for a container or pod.
"""

from __future__ import annotations

import select
import struct
from collections.abc import Callable
from dataclasses import replace

from appswitch.linux.event_loop import EventLoop
from appswitch.model.containers import sandbox
from appswitch.model.routing.results import Deny, GoOutside, Reach, Refuse
from appswitch.model.routing.route import Lookup
from appswitch.model.service import UDP
from appswitch.relay import packets
from appswitch.relay.conntrack import FlowTable, Hop
from appswitch.relay.local import LocalConversations
from appswitch.relay.loopback import Loopback
from appswitch.relay.packets import Packet
from appswitch.relay.program import RelayProgram
from appswitch.relay.recording import ConversationRecorder
from appswitch.relay.remote_conversations import MAX_CANDIDATES
from appswitch.table import sandboxes
from appswitch.table.outcomes import Outcomes
from appswitch.table.routes import Routes
from appswitch.table.store import Table

#: Seconds after which a conversation is routed again, if it would have been direct had its port been bound.
_REROUTE_AFTER = 1.0


class SandboxConversations:
    """Adds such conversations to the shared table `flows`. `execute` carries out decisions that reach no instance."""

    def __init__(
        self,
        loop: EventLoop,
        table: Table,
        flows: FlowTable,
        local: LocalConversations,
        loopback: Loopback,
        routes: Routes,
        outcomes: Outcomes,
        recording: ConversationRecorder,
        execute: Callable[[RelayProgram, Packet, bytes, GoOutside | Deny | Refuse, float], Hop | None],
    ) -> None:
        self._loop, self._table, self._flows, self._local, self._loopback = loop, table, flows, local, loopback
        self._routes, self._outcomes, self._recording, self._execute = routes, outcomes, recording, execute
        self._members: dict[int, list[RelayProgram]] = {}
        self._watcher = table.records.watch(sandboxes.KIND)
        loop.watch(self._watcher.fd, select.EPOLLIN, self._on_change)

    def close(self) -> None:
        self._loop.forget(self._watcher.fd)
        self._watcher.close()

    def attach(self, program: RelayProgram) -> None:
        if program.sandbox:
            self._members.setdefault(program.sandbox, []).append(program)
            self._update(program.sandbox)

    def detach(self, program: RelayProgram) -> None:
        if program in (members := self._members.get(program.sandbox, [])):
            members.remove(program)
            if not members:
                del self._members[program.sandbox]

    def _on_change(self, _events: int) -> None:
        self._watcher.clear()
        for sandbox_id in self._members:
            self._update(sandbox_id)

    def _update(self, sandbox_id: int) -> None:
        """If the sandbox's networks have changed, drop its conversations at engine addresses to reroute them."""
        record = self._table.sandboxes.get(sandbox_id)
        for program in self._members[sandbox_id]:
            if record is not None and record.attachments != program.attachments:
                program.set_attachments(record.attachments)
                for flow in {hop.flow for hop in self._flows.hops(program.id).values() if hop.flow.routed}:
                    self._flows.drop(flow)

    def begin(self, program: RelayProgram, packet: Packet, key: bytes, lookup: Lookup, now: float) -> Hop | None:
        """Start a conversation with `lookup.target`. On failure, notify the program and return None."""
        identity, address = program.caller.identity, lookup.address
        own_sandbox, target = lookup.caller_sandbox, lookup.target
        assert target is not None
        source_port, port = struct.unpack_from("!HH", packet.raw, packet.l4_offset)
        source = None if target.host else sandbox.direct_source(identity, own_sandbox, target, address)
        members = [] if source is None else self._members.get(target.id, [])[:MAX_CANDIDATES]
        real_port = None  # the port that the receiver has bound, if it is in the sender's own sandbox
        receivers: dict[int, tuple[RelayProgram, bytes]] = {}
        if program in members and self._loopback.is_own(program, identity.vip):
            rows, real_port = self._loopback.receivers(program, address, source_port, port, members)
            receivers = {member.id: (member, packet.destination) for member in members}
        else:
            for member in members:
                assert source is not None
                if local_address := member.receives_at(packets.packed(source), source_port, packet.destination, port):
                    receivers[member.id] = member, local_address
            member_rows = [member.row(port, address) for member, _ in receivers.values()]
            all_rows = self._table.lookup(target.vip, port, UDP, client=identity, more=member_rows)[0]
            rows = [row for row in all_rows if not (row.cookie or row.remote)]
        decision = self._routes.decide(program.caller, lookup._replace(rows=rows))
        self._outcomes.audit_decision(decision, program.id, (address, port))
        hop: Hop | None
        if isinstance(decision, Reach):
            row = decision.instances[0]
            server, local_address = receivers[row.program]
            reach = replace(decision, destination=packets.table_form(local_address))
            hop = self._local.begin(program, packet, key, server, reach, now, real_port)
            self._recording.reached(program, decision, row)
        else:
            hop = self._execute(program, packet, key, decision, now)
            if hop is None or not isinstance(decision, GoOutside):
                return hop
            hop.flow.allowed = program, target, port
            if source is not None:
                hop.flow.expires_at = now + _REROUTE_AFTER
        hop.flow.routed = True  # marks a conversation at an engine address
        return hop
