"""UDP ingress: forwards datagrams between outside clients and the instances (`rows`) of a published service.

The gateway exchanges them with the relay (the UDP forwarding process) on the instance's host; an epoch is the random id
of one run of a relay, and `row.real` its address.

A client's first datagram chooses its instance. That choice is saved as a *pin*, so that the conversation survives a
restart of the gateway. The client's address is saved too, because the instance may be the only one that still sends.
"""

import socket
import struct
import time
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any

from appswitch.gateway.context import Context
from appswitch.gateway.target import Target
from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model.address import pack, unpack
from appswitch.model.identity import vip_behind
from appswitch.model.options.exposure import server_address
from appswitch.model.policy.party import outsider
from appswitch.model.routing.balance import must_leave
from appswitch.model.routing.egress import is_local
from appswitch.model.service import Service
from appswitch.model.states import OPEN
from appswitch.model.telemetry.flow import to_instance
from appswitch.peer.header.datagram import ANSWER, DATA, DENIED, NOBODY, Datagram
from appswitch.relay.other_hosts.peer_relays import PeerRelays, RemotePeer
from appswitch.relay.packets.packets import FourTuple
from appswitch.relay.recovery.journal import Journal
from appswitch.relay.recovery.pins import Pins, digest
from appswitch.relay.socket_queue import count_send_error, watch_socket
from appswitch.relay.udp.source_ports import NO_PORT, Pool, ReleasedPorts
from appswitch.table.codec import host_id

_READS_PER_EVENT = 64
#: Seconds for which a refusal is cached.
_REFUSAL_TTL = 1.0
#: The largest first datagram, in bytes, that is saved for a failover.
_MAX_SAVED_PAYLOAD = 1500

#: The value of a pin: the id of the conversation's instance, and the client's port as the server sees it.
_PIN = struct.Struct("!16sH")


@dataclass(slots=True)
class _Conversation:
    """The datagrams of one client at one published port.

    It is *routed* while it has a `peer`. Without one it is *refused*: its datagrams are dropped, and the first that
    arrives `_REFUSAL_TTL` after its start begins a new conversation. `_route` sets the peer from `rows`.
    """

    sock: socket.socket  # of the published port
    address: Any  # of the client, as recvfrom() returns it
    started_at: float
    pin: bytes  # its key in `_SavedClients`
    visible_port: int  # the client's port as the server sees it
    #: The instance, and then the candidates for a failover.
    rows: list[Service] = field(default_factory=list)
    #: The list of all instances with which `rows` was last checked.
    validated_against: list[Service] = field(default_factory=list)
    first_payload: bytes | None = None  # saved for a failover, until a reply arrives
    peer: RemotePeer | None = None  # the instance's relay


class IngressDatagrams:
    """Serves all published UDP ports. At the limit of conversations, the least recently used one is dropped."""

    def __init__(self, context: Context, relays: PeerRelays) -> None:
        self._context = context
        self._relays = relays
        self._by_client: OrderedDict[tuple[socket.socket, Any], _Conversation] = OrderedDict()
        self._by_reply_key: dict[bytes, _Conversation] = {}
        self._ports = ReleasedPorts(Random())
        self._saved = _SavedClients(context.settings.connections)

    def serve(self, sock: socket.socket, target: Target) -> None:
        self._saved.on_port_opened(sock, target)
        watch_socket(self._context.loop, self._context.counters, sock, partial(self._on_readable, sock, target))

    # ---- Datagrams and their replies ----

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

    def _send(self, conversation: _Conversation, payload: bytes) -> None:
        if conversation.peer is not None:
            self._context.counters.add("gateway_bytes", len(payload))
            self._relays.send(conversation.peer, payload)

    def on_reply(self, datagram: Datagram) -> None:
        """Handle a relay's reply: forward it to the client, or fail over if the instance's port is closed."""
        reply = FourTuple(datagram.source, datagram.source_port, datagram.destination, datagram.port)
        conversation = self._by_reply_key.get(datagram.sender + reply.key())
        if conversation is None:
            return
        if datagram.kind == ANSWER:
            conversation.first_payload = None
            self._by_client.move_to_end((conversation.sock, conversation.address))
            self._context.counters.add("gateway_bytes", len(datagram.payload))
            try:
                conversation.sock.sendto(datagram.payload, conversation.address)
            except OSError as error:  # the buffer is full or the port is closed: drop the datagram
                count_send_error(self._context.counters, error)
        elif datagram.kind == NOBODY:  # port unreachable
            self._fail_over(conversation)
        elif datagram.kind == DENIED:  # the policy has changed, so a later datagram chooses among the allowed instances
            conversation.rows = []
            self._route(conversation)

    # ---- New clients ----

    def _start_conversation(
        self, sock: socket.socket, address: Any, target: Target, payload: bytes | None
    ) -> _Conversation:
        """Start a conversation with a new client, and choose its instance. A refused client gets one without rows."""
        context = self._context
        client = pack(address[0])
        if len(self._by_client) >= context.settings.connections:
            self._evict(next(iter(self._by_client.values())))
        conversation = _Conversation(
            sock, address, started_at=time.monotonic(), pin=_pin_key(sock, address), visible_port=address[1]
        )
        if self._is_spoofed(client):
            context.counters.add("spoofed")
        elif not self._restore_pinned(conversation, client, target):
            conversation.rows = [row for row in target.order(client) if context.hosts.reaches(row)]
        rows = conversation.rows
        if len(rows) > 1 and len(payload or b"") <= _MAX_SAVED_PAYLOAD:
            conversation.first_payload = payload
        self._by_client[sock, address] = conversation
        self._route(conversation)
        context.counters.add("gateway_in", bool(rows))
        return conversation

    def _is_spoofed(self, client: bytes) -> bool:
        """Return whether a source address is local or virtual, so that a server would mistake it for a program's."""
        return is_local(client) or self._context.table.is_claimed_for(vip_behind(client), None)

    def _route(self, conversation: _Conversation) -> None:
        """Point the conversation at the first of its rows and pin that instance. Without rows, only detach it."""
        if conversation.peer is not None:
            del self._by_reply_key[_reply_key(conversation.peer)]
            self._saved.forget(conversation.pin)
        conversation.peer = None
        if not conversation.rows:
            return
        row = conversation.rows[0]
        client = pack(conversation.address[0])
        server = server_address(row, client)
        self._context.outcomes.add(to_instance(unpack(client), row, "ingress"))
        reply_key = row.epoch + FourTuple(server, row.port, client, conversation.visible_port).key()
        visible_port = conversation.visible_port = self._source_port(conversation, reply_key)
        if visible_port != NO_PORT:
            endpoints = client, visible_port, server, row.port
            peer = conversation.peer = RemotePeer(row.real, row.epoch, DATA, row.instance, *endpoints, ())
            peer.party = outsider(client)
            self._by_reply_key[_reply_key(peer)] = conversation
            self._saved.save(conversation.pin, conversation.sock, conversation.address, _instance_id(row), visible_port)

    def _source_port(self, conversation: _Conversation, reply_key: bytes) -> int:
        """Return the client's port as the server is to see it, or NO_PORT if none is free.

        That is the conversation's `visible_port`, with which its replies would have `reply_key`, unless those replies
        could be taken for another conversation's.
        """
        other = self._by_reply_key.get(reply_key)
        if other is not None and other.sock.fileno() < 0:  # its published port has been closed
            self._forget(other)
        if (
            reply_key in self._by_reply_key
            or conversation.visible_port == DNS_PORT  # the relay would treat a program's reply as a query
            or self._ports.is_resting(None, reply_key, time.monotonic(), conversation.pin)
        ):
            pool = Pool(receiver=None, prefix=reply_key[:-2])  # the key without the client's port
            return self._ports.choose(pool, self._by_reply_key, lambda _: False)
        return conversation.visible_port

    def _evict(self, conversation: _Conversation) -> None:
        if conversation.peer is not None:
            self._context.counters.add("udp_evicted_unconfirmed")
            self._ports.release(None, _reply_key(conversation.peer), conversation.pin, time.monotonic())
        self._forget(conversation)

    def _forget(self, conversation: _Conversation) -> None:
        del self._by_client[conversation.sock, conversation.address]
        conversation.rows = []
        self._route(conversation)

    # ---- Changes of instances and of the policy ----

    def _revalidate(self, conversation: _Conversation, target: Target) -> bool:
        """Return whether the conversation can keep its instance. If that instance's relay has restarted, follow it."""
        if conversation.peer is None:
            return time.monotonic() - conversation.started_at < _REFUSAL_TTL
        instances = target.instances(conversation.peer.source)
        if instances is conversation.validated_against:
            return True
        if self._is_spoofed(conversation.peer.source):  # a program may have taken the address since the last check
            return False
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
        access = self._context.table.policy.access()
        reaches = self._context.hosts.reaches
        allowed = (
            other
            for other in instances
            if reaches(other) and access.verdict(outsider(client), access.party(other), other.port, other.proto).allowed
        )
        return reaches(row) and not must_leave(row, allowed)

    def _fail_over(self, conversation: _Conversation) -> None:
        """Move to the next instance, and repeat the first datagram if nothing has answered it."""
        self._context.counters.add("passed_over")
        conversation.rows = conversation.rows[1:]
        conversation.validated_against = []
        self._route(conversation)
        if conversation.first_payload is not None:
            self._send(conversation, conversation.first_payload)

    # ---- Restarts ----

    def resume(self) -> None:
        """Reopen the previous process's conversations that policy still allows. Call this once the ports are open."""
        for sock, address, target in self._saved.take_inherited():
            self._start_conversation(sock, address, target, None)

    def hand_over(self) -> None:
        """Leave the saved conversations to the next gateway process."""
        self._saved.hand_over()

    def _restore_pinned(self, conversation: _Conversation, client: bytes, target: Target) -> bool:
        """Give a client the port and instance that it had in the previous process. Return whether it may use that."""
        if (pinned := self._saved.pinned(conversation.pin)) is None:
            return False
        instance, conversation.visible_port = pinned
        instances = target.instances(client)
        rows = [row for row in instances if _instance_id(row) == instance and self._may_stay(client, row, instances)]
        if rows:
            rows = list(self._context.outcomes.admit_outsider(client, rows, self._context.rule_prefix))
        conversation.rows = rows
        return bool(rows)


def _pin_key(sock: socket.socket, address: Any) -> bytes:
    """Return the key under which the client at `address` of the published port `sock` is saved."""
    return digest(repr((sock.getsockname()[:2], address[:2])).encode())


class _SavedClients:
    """The pins and the addresses of the clients, in files that the next gateway process reads."""

    def __init__(self, max_conversations: int) -> None:
        # Twice the limit, so that the previous gateway process's conversations fit beside this one's.
        self._pins = Pins("state/gateway-pins", 2 * max_conversations)
        self._journal = Journal("state/gateway-clients")
        #: The published ports by their address, until `take_inherited`.
        self._ports: dict[tuple[str, int], tuple[socket.socket, Target]] | None = {}

    def save(self, key: bytes, sock: socket.socket, address: Any, instance: bytes, visible_port: int) -> None:
        self._pins.use(key, _PIN.pack(instance, visible_port))
        with suppress(OSError):  # its published port has been closed
            self._journal.put(key, (sock.getsockname()[:2], address))

    def forget(self, key: bytes) -> None:
        self._pins.remove(key)
        self._journal.remove(key)

    def pinned(self, key: bytes) -> tuple[bytes, int] | None:
        """Return the instance and the visible port that were saved for a client, if any."""
        value = self._pins.get(key)
        return None if value is None else _PIN.unpack(value)

    def on_port_opened(self, sock: socket.socket, target: Target) -> None:
        if self._ports is not None:
            self._ports[sock.getsockname()[:2]] = sock, target

    def take_inherited(self) -> Iterator[tuple[socket.socket, Any, Target]]:
        """Yield the port, address and target of each client of the previous process whose port is open again."""
        ports = self._ports or {}
        self._ports = None
        for key, (published, address, *_) in self._journal.items():
            self._journal.remove(key)
            if published in ports:
                sock, target = ports[published]
                yield sock, address, target

    def hand_over(self) -> None:
        """Leave the saved addresses to the next gateway process."""
        self._journal.close()


def _instance_id(row: Service) -> bytes:
    """Return an identifier of the instance that survives restarts of its host's switch."""
    return host_id(row.host) + row.instance.to_bytes(8)


def _reply_key(peer: RemotePeer) -> bytes:
    """Return the epoch of the peer's relay, followed by the addresses and ports of its replies."""
    return peer.epoch + FourTuple(peer.destination, peer.port, peer.source, peer.source_port).key()
