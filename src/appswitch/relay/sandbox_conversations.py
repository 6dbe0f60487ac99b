"""Datagrams to the address that an engine has given a container. They pass the same policy as those to its virtual IP.

Between containers of one network on this host they go from device to device. All others cross the engine's network.
"""

from __future__ import annotations

import select
import struct
from collections.abc import Callable
from dataclasses import replace

from appswitch.linux.event_loop import EventLoop
from appswitch.model.containers import sandbox
from appswitch.model.routing.decision import Deny, Leave, Reach, Refuse
from appswitch.model.routing.route import Lookup
from appswitch.model.service import UDP
from appswitch.relay import packets
from appswitch.relay.conntrack import Flows, Hop
from appswitch.relay.local import Local
from appswitch.relay.loopback import Loopback
from appswitch.relay.packets import Packet
from appswitch.relay.program import Program
from appswitch.relay.recording import Recording
from appswitch.relay.remote_conversations import ASKED
from appswitch.table import sandboxes
from appswitch.table.outcomes import Outcomes
from appswitch.table.routes import Routes
from appswitch.table.store import Table

#: Seconds after which a conversation is decided again that would be direct if its port were bound.
_RETRY = 1.0


class SandboxConversations:
    """Shares the `flows` with Datagrams. `execute` carries out a decision that leads to no instance."""

    def __init__(
        self,
        loop: EventLoop,
        table: Table,
        flows: Flows,
        local: Local,
        loopback: Loopback,
        routes: Routes,
        outcomes: Outcomes,
        recording: Recording,
        execute: Callable[[Program, Packet, bytes, Leave | Deny | Refuse, float], Hop | None],
    ) -> None:
        self._loop, self._table, self._flows, self._local, self._loopback = loop, table, flows, local, loopback
        self._routes, self._outcomes, self._recording, self._execute = routes, outcomes, recording, execute
        self._members: dict[int, list[Program]] = {}
        self._watcher = table.records.watch(sandboxes.KIND)
        loop.watch(self._watcher.fd, select.EPOLLIN, self._on_change)

    def close(self) -> None:
        self._loop.forget(self._watcher.fd)
        self._watcher.close()

    def attach(self, program: Program) -> None:
        if program.sandbox:
            self._members.setdefault(program.sandbox, []).append(program)
            self._update(program.sandbox)

    def detach(self, program: Program) -> None:
        if program in (members := self._members.get(program.sandbox, [])):
            members.remove(program)
            if not members:
                del self._members[program.sandbox]

    def _on_change(self, _events: int) -> None:
        self._watcher.clear()
        for id_ in self._members:
            self._update(id_)

    def _update(self, id_: int) -> None:
        """If the engine has connected or disconnected the sandbox, its conversations there are decided again."""
        found = self._table.sandboxes.get(id_)
        for program in self._members[id_]:
            if found is not None and found.attachments != program.attachments:
                program.set_attachments(found.attachments)
                for flow in {hop.flow for hop in self._flows.hops(program.id).values() if hop.flow.routed}:
                    self._flows.drop(flow)

    def begin(self, program: Program, packet: Packet, key: bytes, to: Lookup, now: float) -> Hop | None:
        """Start a conversation with `to.target`. Returns None if that failed, after notifying the program."""
        who, address, own, target = program.caller.identity, to.address, to.own, to.target
        assert target is not None
        source_port, port = struct.unpack_from("!HH", packet.raw, packet.at)
        source = None if target.host else sandbox.direct_source(who, own, target, address)
        members = [] if source is None else self._members.get(target.id, [])[:ASKED]
        real = None
        takers: dict[int, tuple[Program, bytes]] = {}
        if program in members and self._loopback.is_own(program, who.vip):
            rows, real = self._loopback.rows(program, address, source_port, port, members)
            takers = {each.id: (each, packet.destination) for each in members}
        else:
            for each in members:
                assert source is not None
                if here := each.receives_at(packets.packed(source), source_port, packet.destination, port):
                    takers[each.id] = each, here
            more = [each.row(port, address) for each, _ in takers.values()]
            found = self._table.lookup(target.vip, port, UDP, client=who, more=more)[0]
            rows = [row for row in found if not (row.cookie or row.remote)]
        decision = self._routes.decide(program.caller, to._replace(rows=rows))
        self._outcomes.audit_decision(decision, program.id, (address, port))
        hop: Hop | None
        if isinstance(decision, Reach):
            row = decision.instances[0]
            server, here = takers[row.program]
            reach = replace(decision, destination=packets.stored(here))
            hop = self._local.begin(program, packet, key, server, reach, now, real)
            self._recording.reached(program, decision, row)
        else:
            hop = self._execute(program, packet, key, decision, now)
            if hop is None or not isinstance(decision, Leave):
                return hop
            hop.flow.allowed = program, target, port
            if source is not None:
                hop.flow.ends = now + _RETRY
        hop.flow.routed = True
        return hop
