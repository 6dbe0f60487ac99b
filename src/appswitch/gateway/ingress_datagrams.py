"""UDP ingress: forwards datagrams between outside clients and the instances (`rows`) of a published service.

The gateway exchanges them with the relay (the UDP forwarding process) on the instance's host; an epoch is the random id
of one run of a relay, and `row.real` its address. Each client's instance is saved (pinned) in a file, so that it
survives a gateway restart. So is its address, because the instance may be the only one that still sends.
"""

from __future__ import annotations

import select
import socket
import struct
import time
from collections import OrderedDict
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any

from appswitch.gateway.context import Context
from appswitch.gateway.target import Target
from appswitch.header.datagram import ANSWER, DATA, NOBODY, Datagram
from appswitch.model.address import pack, unpack
from appswitch.model.identity import vip_behind
from appswitch.model.options.exposure import server_address
from appswitch.model.policy.party import outsider
from appswitch.model.routing.balance import must_leave
from appswitch.model.routing.egress import is_local
from appswitch.model.service import Service
from appswitch.model.states import OPEN
from appswitch.model.telemetry.flow import to_instance
from appswitch.relay.other_hosts.peer_relays import PeerRelays, RemotePeer
from appswitch.relay.recovery.journal import Journal
from appswitch.relay.recovery.pins import Pins, digest
from appswitch.relay.udp.conntrack import free_port
from appswitch.table.codec import host_id

_READS_PER_EVENT = 64
#: Seconds for which a refusal is cached, and the largest first datagram, in bytes, that is saved for a failover.
_REFUSAL_TTL, _MAX_SAVED_PAYLOAD = 1.0, 1500
#: Clients never appear with this port, because the relay would treat a program's reply to it as a DNS query.
_DNS_PORT = 53
#: The value of a pin: the conversation's instance (`_instance_id`), and the client's port as the server sees it.
_PIN = struct.Struct("!16sH")

#: The fields of a reply: the relay's epoch, the server's address and port, and the client's address and port.
_ReplyKey = tuple[bytes, bytes, int, bytes, int]


@dataclass(slots=True)
class _Conversation:
    sock: socket.socket  # of the published port
    address: Any  # of the client, as recvfrom() returns it
    rows: list[Service]  # the instance, then the failover candidates; empty if the client was refused
    validated_against: list[Service]  # the list of all instances with which `rows` was last checked
    started_at: float
    first_payload: bytes | None  # saved for a failover, until a reply arrives
    pin: bytes  # its key in `Pins`
    visible_port: int  # the client's port as the server sees it
    peer: RemotePeer | None = None  # the instance's relay


class IngressDatagrams:
    """Serves all published UDP ports. At the limit of conversations, the least recently used one is dropped."""

    def __init__(self, context: Context, relays: PeerRelays) -> None:
        self._context, self._relays = context, relays
        self._by_client: OrderedDict[tuple[socket.socket, Any], _Conversation] = OrderedDict()
        self._by_reply_key: dict[_ReplyKey, _Conversation] = {}
        self._random = Random()
        # Twice the limit, so that the previous gateway process's conversations fit beside this one's.
        self._pins = Pins("state/gateway-pins", 2 * context.settings.connections)
        self._journal = Journal("state/gateway-clients")
        #: The published ports by their address, until `resume`.
        self._ports: dict[tuple[str, int], tuple[socket.socket, Target]] | None = {}

    def resume(self) -> None:
        """Reopen the previous process's conversations that policy still allows. Call this once the ports are open."""
        ports, self._ports = self._ports or {}, None
        for pin, (published, address, *_) in self._journal.items():
            self._journal.remove(pin)
            if published in ports:
                sock, target = ports[published]
                self._start_conversation(sock, address, target, None)

    def hand_over(self) -> None:
        """Leave the saved conversations to the next gateway process."""
        self._journal.close()

    def serve(self, sock: socket.socket, target: Target) -> None:
        if self._ports is not None:
            self._ports[sock.getsockname()[:2]] = sock, target
        self._context.loop.watch(sock.fileno(), select.EPOLLIN, partial(self._on_readable, sock, target))

    def _on_readable(self, sock: socket.socket, target: Target, _events: int) -> None:
        for _ in range(_READS_PER_EVENT):
            try:
                payload, address = sock.recvfrom(1 << 16)
            except OSError:
                return
            conversation = self._by_client.get((sock, address))
            if conversation is not None and not self._revalidate(conversation, target):
                self._forget(conversation)
                conversation = None
            conversation = conversation or self._start_conversation(sock, address, target, payload)
            self._by_client.move_to_end((sock, address))
            self._send(conversation, payload)

    def _revalidate(self, conversation: _Conversation, target: Target) -> bool:
        """Return whether the conversation can keep its instance. If that instance's relay has restarted, follow it."""
        if conversation.peer is None:
            return time.monotonic() - conversation.started_at < _REFUSAL_TTL
        instances = target.instances(conversation.peer.source)
        if instances is conversation.validated_against:
            return True
        current = {_instance_id(row): row for row in instances}
        row = current.get(_instance_id(conversation.rows[0]))
        if row is None or not self._may_stay(conversation.peer.source, row, instances):
            return False
        others = (current.get(_instance_id(other)) for other in conversation.rows[1:])
        conversation.rows = [row, *(other for other in others if other and other.state in OPEN)]
        conversation.validated_against = instances
        if (row.real, row.epoch) != (conversation.peer.address, conversation.peer.epoch):
            self._route(conversation)
        return True

    def _may_stay(self, client: bytes, row: Service, instances: list[Service]) -> bool:
        """Return whether the instance `row` is reachable, and the client need not move to another allowed one."""
        access, reaches = self._context.table.policy.access(), self._context.hosts.reaches
        allowed = (
            other
            for other in instances
            if reaches(other) and access.verdict(outsider(client), access.party(other), other.port, other.proto).allowed
        )
        return reaches(row) and not must_leave(row, allowed)

    def _pinned_instance(self, client: bytes, target: Target, instance: bytes) -> list[Service]:
        """Return the instance that the previous gateway process pinned, in a list, if the client may still use it."""
        instances = target.instances(client)
        rows = [row for row in instances if _instance_id(row) == instance and self._may_stay(client, row, instances)]
        return rows and list(self._context.outcomes.admit_outsider(client, rows, self._context.rule_prefix))

    def _start_conversation(
        self, sock: socket.socket, address: Any, target: Target, payload: bytes | None
    ) -> _Conversation:
        """Start a conversation with a new client, and choose its instance. A refused client gets one without rows."""
        context, client = self._context, pack(address[0])
        if len(self._by_client) >= context.settings.connections:
            self._forget(next(iter(self._by_client.values())))
        rows: list[Service] = []
        pin, visible_port = digest(repr((sock.getsockname()[:2], address[:2])).encode()), address[1]
        # Source addresses can be forged, and the server would mistake a local or virtual one for a program's.
        if is_local(client) or context.table.names_of(vip_behind(client)) is not None:
            context.counters.add("spoofed")
        else:
            if (pinned := self._pins.get(pin)) is not None:
                instance, visible_port = _PIN.unpack(pinned)
                rows = self._pinned_instance(client, target, instance)
            rows = rows or [row for row in target.order(client) if context.hosts.reaches(row)]
        first_payload = payload if len(rows) > 1 and len(payload or b"") <= _MAX_SAVED_PAYLOAD else None
        conversation = _Conversation(sock, address, rows, [], time.monotonic(), first_payload, pin, visible_port)
        self._by_client[sock, address] = conversation
        self._route(conversation)
        context.counters.add("gateway_in", bool(rows))
        return conversation

    def _route(self, conversation: _Conversation) -> None:
        """Point the conversation at the first of its rows and pin that instance. Without rows, only detach it."""
        if conversation.peer is not None:
            del self._by_reply_key[_reply_key(conversation.peer)]
            self._pins.remove(conversation.pin)
            self._journal.remove(conversation.pin)
        conversation.peer = None
        if not conversation.rows:
            return
        row, client = conversation.rows[0], pack(conversation.address[0])
        server = server_address(row, client)
        self._context.outcomes.add(to_instance(unpack(client), row, "ingress"))

        def is_taken(visible_port: int) -> bool:
            other = self._by_reply_key.get((row.epoch, server, row.port, client, visible_port))
            if other is not None and other.sock.fileno() < 0:  # its published port has been closed
                self._forget(other)
                return False
            return visible_port == _DNS_PORT or other is not None

        visible_port = conversation.visible_port = free_port(conversation.visible_port, is_taken, self._random)
        if not is_taken(visible_port):
            endpoints = client, visible_port, server, row.port
            peer = conversation.peer = RemotePeer(row.real, row.epoch, DATA, row.instance, *endpoints, row.tags)
            # A host that predates policies knows only groups, and must not be sent the client's identity.
            peer.party = None if self._context.table.policy.access().groups_only(row.host) else outsider(client)
            self._by_reply_key[_reply_key(peer)] = conversation
            self._pins.hold(conversation.pin, _PIN.pack(_instance_id(row), visible_port))
            with suppress(OSError):  # its published port has been closed
                self._journal.put(conversation.pin, (conversation.sock.getsockname()[:2], conversation.address))

    def _send(self, conversation: _Conversation, payload: bytes) -> None:
        if conversation.peer is not None:
            self._context.counters.add("gateway_bytes", len(payload))
            self._relays.send(conversation.peer, payload)

    def _forget(self, conversation: _Conversation) -> None:
        del self._by_client[conversation.sock, conversation.address]
        conversation.rows = []
        self._route(conversation)

    def cut(self) -> None:
        """End the conversations that policy no longer allows."""
        for conversation in list(self._by_reply_key.values()):
            if not self._context.still_allows(pack(conversation.address[0]), conversation.rows[0]):
                self._forget(conversation)

    def on_reply(self, datagram: Datagram) -> None:
        """Handle a relay's reply: forward it to the client, or fail over if the instance's port is closed."""
        conversation = self._by_reply_key.get(
            (datagram.sender, datagram.source, datagram.source_port, datagram.destination, datagram.port)
        )
        if conversation is None:
            return
        if datagram.kind == ANSWER:
            conversation.first_payload = None
            self._by_client.move_to_end((conversation.sock, conversation.address))
            self._context.counters.add("gateway_bytes", len(datagram.payload))
            with suppress(OSError):  # the buffer is full or the port is closed: drop the datagram
                conversation.sock.sendto(datagram.payload, conversation.address)
        elif datagram.kind == NOBODY:  # port unreachable
            self._context.counters.add("passed_over")
            conversation.rows, conversation.validated_against = conversation.rows[1:], []
            self._route(conversation)
            if conversation.first_payload is not None:
                self._send(conversation, conversation.first_payload)


def _instance_id(row: Service) -> bytes:
    """Return an identifier of the instance that survives restarts of its host's switch."""
    return host_id(row.host) + row.instance.to_bytes(8)


def _reply_key(peer: RemotePeer) -> _ReplyKey:
    return peer.epoch, peer.destination, peer.port, peer.source, peer.source_port
