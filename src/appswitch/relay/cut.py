"""Implements `policy apply --cut` for UDP: drops the conversations that policy now forbids, even offloaded ones."""

from __future__ import annotations

import select

from appswitch.linux.event_loop import EventLoop
from appswitch.model.containers.engine_tags import isolation_reason
from appswitch.model.containers.sandbox import Sandbox
from appswitch.model.identity import Tags
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import Access
from appswitch.model.service import UDP
from appswitch.relay.conntrack import FlowTable, UdpFlow
from appswitch.relay.peer_relays import RemotePeer
from appswitch.relay.program import RelayProgram
from appswitch.table.policy import CUT
from appswitch.table.store import Table


class Cuts:
    """Rechecks each conversation when a cut is requested. `flow.allowed` is its (client, server, port), if known."""

    def __init__(self, loop: EventLoop, table: Table, flows: FlowTable) -> None:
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

    def _may_stay(self, access: Access, flow: UdpFlow) -> bool:
        """Return whether the current policy lets the conversation continue."""
        remote = flow.peer if isinstance(flow.peer, RemotePeer) else None
        # If the server has no row in the service table, only its host knows its tags. If that host's copy of the
        # client's tags is outdated, neither can decide: the conversation is dropped, and its next datagram rechecked.
        judged_elsewhere = remote is None or not remote.retagged
        if flow.allowed is None:
            return judged_elsewhere
        client, server, port = flow.allowed
        if remote is not None and isinstance(server, Party) and not (server.outside or server.groups_only):
            if not remote.row or (row := self._table.service(remote.row)) is None:
                return judged_elsewhere
            server = access.party(row)
        parties = self._party(access, client), self._party(access, server)
        return access.verdict(*parties, port, UDP, routed=flow.routed).allowed

    def _party(self, access: Access, side: RelayProgram | Sandbox | Party) -> Party:
        """Return one side of a conversation as policy sees it, rereading a `Sandbox` (a container's networks)."""
        if isinstance(side, Sandbox):
            side = self._table.sandboxes.get(side.id, side.host) or side
        return _party(access, side)

    def on_networks_change(self, program: RelayProgram) -> None:
        """Drop the conversations to virtual IPs that a container may no longer have, after its networks changed."""
        access = self._table.policy.access()
        for flow in {hop.flow for hop in self._flows.hops(program.id).values() if not hop.flow.routed}:
            if flow.allowed is None:  # only the server's host knows both sides; the next datagram is checked there
                is_separated = isinstance(flow.peer, RemotePeer) and bool(flow.peer.host)
            else:
                client, server = (_party(access, side) for side in flow.allowed[:2])
                applies = not (client.outside or server.outside or client.address == server.address)
                is_separated = applies and isolation_reason(client.tags, server.tags) is not None
            if is_separated:
                self._flows.drop(flow)


def retag(flows: FlowTable, program: RelayProgram, tags: Tags) -> None:
    """Make the program's conversations send its new tags to other hosts, which apply policy by them."""
    for hop in flows.hops(program.id).values():
        if isinstance(remote := hop.to, RemotePeer) and remote.party is not None:
            remote.tags, remote.party, remote.retagged = tags, remote.party._replace(tags=tags), True


def _party(access: Access, side: RelayProgram | Sandbox | Party) -> Party:
    if isinstance(side, Sandbox):
        return side.party(access)
    if isinstance(side, Party):
        return side
    assert side.identity is not None
    return access.party(side.identity)
