"""UDP egress: forwards the datagrams and DNS queries of other hosts' programs to the outside.

It works like a NAT. Each conversation (one pair of addresses and ports) gets a connected UDP socket on this host. The
datagrams come from the relay (the UDP forwarding process) of the program's host. That gets back an ANSWER, or an error:
DENIED by policy, or NOBODY for an unreachable port.
"""

from __future__ import annotations

import select
import socket
import time
from collections import OrderedDict
from dataclasses import dataclass
from functools import partial

from appswitch.dns import message
from appswitch.dns.forward import Forwarder
from appswitch.gateway.context import Context, outbound_socket
from appswitch.gateway.egress_policy import EgressPolicy
from appswitch.header.datagram import ANSWER, DENIED, NOBODY, Datagram
from appswitch.model.address import unpack
from appswitch.model.gateway import RESOLVER
from appswitch.model.service import UDP
from appswitch.relay.peer_relays import PeerRelays, RemotePeer

#: Seconds after which an idle conversation ends (RFC 4787, 4.3), and the limit on conversations: each uses a port.
IDLE_TIMEOUT, MAX_CONVERSATIONS = 300.0, 16_384
_READS_PER_EVENT = 64

#: The id (epoch) of the program's relay process, the outside address and port, and the program's address and port.
_Key = tuple[bytes, bytes, int, bytes, int]


@dataclass(slots=True)
class _Conversation:
    """An outside socket, and the path on which its replies return to the program's relay."""

    key: _Key
    sock: socket.socket
    reply_path: RemotePeer
    last_used: float = 0.0


class EgressDatagrams:
    """Forwards datagrams between other hosts' relays and the outside. `upstreams` are passed to the DNS `Forwarder`."""

    def __init__(self, context: Context, relays: PeerRelays, policy: EgressPolicy, upstreams: list[str] | None) -> None:
        self._context, self._relays, self._policy = context, relays, policy
        self._forwarder = Forwarder(context.loop, context.counters, upstreams, limit=context.egress.limits.queries)
        #: Ordered by last use, the least recently used first.
        self._conversations: OrderedDict[_Key, _Conversation] = OrderedDict()
        self._idle_timer = 0

    def on_datagram(self, datagram: Datagram, address: tuple[str, int]) -> None:
        """Forward a datagram from the relay at `address`. The first one of a conversation is checked against policy."""
        endpoints = datagram.destination, datagram.port, datagram.source, datagram.source_port  # those of a reply
        key, reply_path = (datagram.sender, *endpoints), RemotePeer(address, datagram.sender, ANSWER, 0, *endpoints, ())
        if datagram.destination == RESOLVER:  # a DNS query for this gateway's own resolvers
            self._forward_dns_query(datagram, reply_path)
            return
        if (conversation := self._conversations.get(key)) is None:
            if datagram.party is None or self._policy.denial(datagram.party, datagram.destination, datagram.port, UDP):
                self._relays.send(reply_path, b"", kind=DENIED)
                return
            conversation = self._start_conversation(key, reply_path, datagram.party.uid)
        if conversation is not None:
            conversation.reply_path = reply_path
            self._touch(conversation, datagram.payload)
            try:
                conversation.sock.send(datagram.payload)
            except OSError as error:
                self._on_error(conversation, error)

    def _start_conversation(self, key: _Key, reply_path: RemotePeer, uid: int | None) -> _Conversation | None:
        """Open a conversation's socket, evicting the least recently used one at the limit. Return None on failure."""
        if len(self._conversations) >= min(MAX_CONVERSATIONS, self._context.egress.limits.connections):
            self._close(next(iter(self._conversations)))
        host = unpack(reply_path.source)
        try:
            with outbound_socket(host, socket.SOCK_DGRAM, uid) as sock:
                sock.connect((host, reply_path.source_port))
                conversation = self._conversations[key] = _Conversation(key, sock.dup(), reply_path)
        except OSError:
            self._relays.send(reply_path, b"", kind=NOBODY)
            return None
        self._context.loop.watch(conversation.sock.fileno(), select.EPOLLIN, lambda _: self._on_readable(conversation))
        self._context.counters.add("gateway_out")
        self._idle_timer = self._idle_timer or self._context.loop.call_later(IDLE_TIMEOUT, self._close_idle)
        return conversation

    def _on_readable(self, conversation: _Conversation) -> None:
        for _ in range(_READS_PER_EVENT):
            try:
                payload = conversation.sock.recv(1 << 16)
            except OSError as error:
                self._on_error(conversation, error)
                return
            self._touch(conversation, payload)
            self._relays.send(conversation.reply_path, payload)

    def _touch(self, conversation: _Conversation, payload: bytes) -> None:
        conversation.last_used = time.monotonic()
        self._conversations.move_to_end(conversation.key)
        self._context.counters.add("gateway_bytes", len(payload))

    def _on_error(self, conversation: _Conversation, error: OSError) -> None:
        """Pass an ICMP "port unreachable" on to the program. Other errors are ignored."""
        if isinstance(error, ConnectionRefusedError):
            self._relays.send(conversation.reply_path, b"", kind=NOBODY)

    def _close(self, key: _Key) -> None:
        conversation = self._conversations.pop(key)
        self._context.loop.forget(conversation.sock.fileno())
        conversation.sock.close()

    def _close_idle(self) -> None:
        self._idle_timer = 0
        while self._conversations:
            conversation = next(iter(self._conversations.values()))
            if (remaining := conversation.last_used + IDLE_TIMEOUT - time.monotonic()) > 0:
                self._idle_timer = self._context.loop.call_later(remaining, self._close_idle)
                return
            self._close(conversation.key)

    def _forward_dns_query(self, datagram: Datagram, reply_path: RemotePeer) -> None:
        try:
            message.parse_query(datagram.payload)
        except message.MalformedDns:
            return
        deliver = partial(self._relays.send, reply_path)
        self._forwarder.submit(datagram.payload, datagram.sender, over_tcp=True, deliver=deliver)
