"""`policy apply --cut` for UDP: conversations that the policy forbids are forgotten, by the kernel's offload too."""

from __future__ import annotations

import select

from appswitch.linux.event_loop import EventLoop
from appswitch.model.containers.engine_tags import isolation_reason
from appswitch.model.containers.sandbox import Sandbox
from appswitch.model.identity import Tags
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import Access
from appswitch.model.service import UDP
from appswitch.relay.conntrack import Flow, Flows
from appswitch.relay.host_socket import OtherHost
from appswitch.relay.program import Program
from appswitch.table.policy import CUT
from appswitch.table.store import Table


class Cuts:
    def __init__(self, loop: EventLoop, table: Table, flows: Flows) -> None:
        self._loop, self._table, self._flows = loop, table, flows
        self._watcher = table.records.watch(CUT)
        loop.watch(self._watcher.fd, select.EPOLLIN, self._cut)

    def close(self) -> None:
        self._loop.forget(self._watcher.fd)
        self._watcher.close()

    def _cut(self, _events: int) -> None:
        self._watcher.clear()
        access = self._table.policy.access()
        for flow in self._flows.all():
            if not self._may_stay(access, flow):
                self._flows.drop(flow)

    def _may_stay(self, access: Access, flow: Flow) -> bool:
        away = flow.peer if isinstance(flow.peer, OtherHost) else None
        # Without a row, only the server's host knows the server's tags. If it has outdated ones of the client, neither
        # host can judge: the conversation is dropped, and its next datagram asks the policy again.
        judged_elsewhere = away is None or not away.retagged
        if flow.allowed is None:
            return judged_elsewhere
        client, server, port = flow.allowed
        if away is not None and isinstance(server, Party) and not (server.outside or server.groups_only):
            if not away.row or (row := self._table.service(away.row)) is None:
                return judged_elsewhere
            server = access.party(row)
        ends = self._party(access, client), self._party(access, server)
        return access.verdict(*ends, port, UDP, routed=flow.routed).allowed

    def _party(self, access: Access, side: Program | Sandbox | Party) -> Party:
        if isinstance(side, Sandbox):
            side = self._table.sandboxes.get(side.id, side.host) or side
        return _party(access, side)

    def separate(self, program: Program) -> None:
        """Its engine's networks have changed: forget the conversations at virtual IPs that they no longer allow."""
        access = self._table.policy.access()
        for flow in {hop.flow for hop in self._flows.hops(program.id).values() if not hop.flow.routed}:
            if flow.allowed is None:  # only the server's host knows both sides; the next datagram asks it again
                apart = isinstance(flow.peer, OtherHost) and bool(flow.peer.host)
            else:
                client, server = (_party(access, side) for side in flow.allowed[:2])
                applies = not (client.outside or server.outside or client.address == server.address)
                apart = applies and isolation_reason(client.tags, server.tags) is not None
            if apart:
                self._flows.drop(flow)


def retag(flows: Flows, program: Program, tags: Tags) -> None:
    """Have the program's conversations tell other hosts its new tags, by which those hosts will judge them."""
    for hop in flows.hops(program.id).values():
        if isinstance(away := hop.to, OtherHost) and away.party is not None:
            away.tags, away.party, away.retagged = tags, away.party._replace(tags=tags), True


def _party(access: Access, side: Program | Sandbox | Party) -> Party:
    if isinstance(side, Sandbox):
        return side.party(access)
    if isinstance(side, Party):
        return side
    assert side.identity is not None
    return access.party(side.identity)
