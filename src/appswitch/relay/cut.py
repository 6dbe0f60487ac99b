"""`policy apply --cut` for UDP: conversations that the policy forbids are forgotten, by the kernel's offload too."""

from __future__ import annotations

import select

from appswitch.dns.forward import Poller
from appswitch.model.access import Access
from appswitch.model.identity import Tags
from appswitch.model.party import Party
from appswitch.model.service import UDP
from appswitch.relay.flows import Flow, Flows
from appswitch.relay.host_socket import OtherHost
from appswitch.relay.program import Program
from appswitch.table.policy import CUT
from appswitch.table.store import Table


class Cuts:
    def __init__(self, poller: Poller, table: Table, flows: Flows) -> None:
        self._poller, self._table, self._flows = poller, table, flows
        self._watcher = table.records.watch(CUT)
        poller.watch(self._watcher.fd, select.EPOLLIN, self._cut)

    def close(self) -> None:
        self._poller.forget(self._watcher.fd)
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
        return access.verdict(_party(access, client), _party(access, server), port, UDP).allowed


def retag(flows: Flows, program: Program, tags: Tags) -> None:
    """Have the program's conversations tell other hosts its new tags, by which those hosts will judge them."""
    for hop in flows.hops(program.id).values():
        if isinstance(away := hop.to, OtherHost) and away.party is not None:
            away.tags, away.party, away.retagged = tags, away.party._replace(tags=tags), True


def _party(access: Access, side: Program | Party) -> Party:
    if isinstance(side, Party):
        return side
    assert side.identity is not None
    return access.party(side.identity)
