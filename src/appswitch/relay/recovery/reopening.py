"""Reopens the UDP conversations of the previous relay process, by routing their first datagrams again.

`resumption.py` saves each conversation in a journal, and passes the saved ones to `reopen`. No payload is sent again.
A *pin* (`udp/affinity.py`) remembers the instance that a conversation had, so the routing chooses the same one.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

from appswitch.model.routing.resolve import vip_and_destination
from appswitch.relay.container_hooks import ContainerHooks
from appswitch.relay.other_hosts.remote_conversations import MAX_CANDIDATES, RemoteConversations
from appswitch.relay.packets import packets
from appswitch.relay.packets.packets import FourTuple, Packet
from appswitch.relay.program import RelayProgram
from appswitch.relay.recovery.journal import first_datagram
from appswitch.relay.recovery.resumption import BY_PROGRAM, BY_REMOTE
from appswitch.relay.udp.affinity import Affinity, PinnedInstance
from appswitch.relay.udp.attached import AttachedPrograms
from appswitch.relay.udp.conntrack import FlowTable, Hop
from appswitch.table.store import Table


@dataclass(eq=False)
class Reopening:
    _table: Table
    _programs: AttachedPrograms
    _flows: FlowTable
    _remote: RemoteConversations
    _affinity: Affinity
    _containers: ContainerHooks
    #: `FirstDatagrams.begin`, which applies the same routing and policy as to a new conversation.
    _begin: Callable[[RelayProgram, Packet, bytes, float, tuple[str, ...]], Hop | None]

    def reopen(self, origin: bytes, program_id: int, details: Any) -> None:
        """Reopen one conversation of `SavedFlows`, if its program still runs. `origin` says who has begun it."""
        if (program := self._programs.by_id.get(program_id)) is None:
            return
        if origin == BY_PROGRAM:
            # The details are the conversation's key, alone or with the DNS names that have allowed it.
            key, names = (details, ()) if isinstance(details, bytes) else details
            packet = packets.datagram_packet(FourTuple.of_key(key))
            if packet and key not in self._flows.hops(program.id) and self._programs.is_open(program.id, key):
                self._begin(program, replace(packet, is_resumed=True), key, time.monotonic(), tuple(names))
        elif origin == BY_REMOTE:
            header_fields, relay_address, *_ = details
            self._remote.resume(first_datagram(header_fields), relay_address, time.monotonic())
        else:
            self._containers.reopen(program, origin, details)

    def reopen_for_client(self, server: RelayProgram, sent: FourTuple, now: float) -> Hop | None:
        """Return the hop for a datagram that `server` has `sent`, if it replies to a client from before the restart.

        The server may reply before the client's conversation has been reopened. The client is then found by its pin,
        and the conversation is opened as if that client had sent a datagram.
        """
        client_key = sent.reversed().key()
        vip, _ = vip_and_destination(server.caller.identity, packets.table_form(sent.destination))
        for client in self._programs.at(vip)[:MAX_CANDIDATES]:
            if not self._affinity.is_pinned_to(client, client_key, server) or client_key in self._flows.hops(client.id):
                continue  # it did not talk to this server, or its conversation is open again
            if (request := packets.datagram_packet(sent.reversed())) is not None:
                self._begin(client, request, client_key, now, ())
                return self._flows.find(server.id, sent.key(), now)
        return None

    def is_awaited(self, pinned: PinnedInstance) -> bool:
        """Return whether a pinned instance runs on this host, but has not been attached to this new relay yet."""
        return (
            pinned.is_local and pinned.program not in self._programs.by_id and bool(self._table.program(pinned.program))
        )
