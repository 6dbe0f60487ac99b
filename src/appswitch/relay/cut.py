"""`policy apply --cut` for UDP: conversations that the policy forbids are forgotten, by the kernel's offload too."""

from __future__ import annotations

import select

from appswitch.dns.forward import Poller
from appswitch.model.access import Access
from appswitch.model.identity import Tags
from appswitch.model.party import Party
from appswitch.model.service import UDP
from appswitch.relay.flows import Flows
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
            if flow.allowed is not None:
                client, server, port = flow.allowed
                if isinstance(server, Party) and not server.outside:
                    # Its host judges it too, and knows its tags even if the table does not.
                    row = self._table.service(flow.peer.row) if flow.peer.row else None
                    if row is not None:
                        server = access.party(row)
                    elif not server.groups_only:
                        continue
                if not access.verdict(_party(access, client), _party(access, server), port, UDP).allowed:
                    self._flows.drop(flow)


def retag(flows: Flows, program: Program, tags: Tags) -> None:
    """Have the program's conversations tell other hosts its new tags, by which those hosts will judge them."""
    for hop in flows.hops(program.id).values():
        if isinstance(away := hop.to, OtherHost) and away.party is not None:
            away.tags, away.party = tags, away.party._replace(tags=tags)


def _party(access: Access, side: Program | Party) -> Party:
    if isinstance(side, Party):
        return side
    assert side.identity is not None
    return access.party(side.identity)
