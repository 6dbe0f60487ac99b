"""UDP egress: forwards the datagrams and DNS queries of other hosts' programs to the outside.

It works like a NAT. Each conversation (one pair of addresses and ports) gets a connected UDP socket on this host. The
datagrams come from the relay (the UDP forwarding process) of the program's host. That gets back an ANSWER, or an error:
DENIED by policy, or NOBODY for an unreachable port. The next gateway process reopens the conversations, at the same
ports. Once half of the limit is in use, the relays are asked which conversations belong to closed sockets.
"""

import socket
import struct
import time
from collections import OrderedDict
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf

from appswitch.dns import message
from appswitch.dns.admission import MAX_QUEUED, FairQueue, units_of, zones_of
from appswitch.dns.forward import Forwarder, reject
from appswitch.gateway.context import Context, outbound_socket
from appswitch.gateway.egress_policy import EgressPolicy
from appswitch.linux.events.timers import Callback
from appswitch.linux.sockets import ip_header
from appswitch.model.address import pack, unpack
from appswitch.model.cluster.gateway import RESOLVER
from appswitch.model.service import UDP
from appswitch.peer.header.datagram import ANSWER, DENIED, NOBODY, Datagram
from appswitch.relay.other_hosts.moved_clients import MovedClients
from appswitch.relay.other_hosts.peer_relays import PeerRelays, RemotePeer
from appswitch.relay.other_hosts.socket_queries import SocketQueries
from appswitch.relay.recovery.journal import Journal, first_datagram, header_fields
from appswitch.relay.recovery.kept_sockets import PREFIX, STREAM_LENGTH, KeptSockets
from appswitch.relay.socket_queue import count_send_error, watch_socket

#: Seconds after which an idle conversation ends (RFC 4787, 4.3), and the limit on conversations: each uses a port.
IDLE_TIMEOUT, MAX_CONVERSATIONS = 300.0, 16_384
_READS_PER_EVENT = 64
#: Seconds without a reply after which a conversation's route is checked again.
_ROUTE_CHECK_DELAY = 2.0
_PACKED_KEY = struct.Struct("!8s16sH16sH")

#: The id (epoch) of the program's relay process, the outside address and port, and the program's address and port.
_Key = tuple[bytes, bytes, int, bytes, int]


@dataclass(slots=True)
class _Conversation:
    """An outside socket, and the path on which its replies return to the program's relay."""

    key: _Key
    sock: socket.socket
    source: bytes  # the socket's own address
    reply_path: RemotePeer
    kept_as: str  # the key under which the supervisor may hold the socket for the next gateway process
    last_used: float = 0.0
    check_route_at: float = inf  # infinite while nothing was sent since the last reply
    traffic_class: int | None = None  # of the socket, once this process has set it
    received: int = 0  # datagrams from outside
    is_confirmed: bool = False  # its host has said that its socket is open, when it was last asked


class EgressDatagrams:
    """Forwards datagrams between other hosts' relays and the outside. `upstreams` are passed to the DNS `Forwarder`."""

    def __init__(
        self, context: Context, relays: PeerRelays, kept: KeptSockets, policy: EgressPolicy, upstreams: list[str] | None
    ) -> None:
        self._context, self._relays, self._kept, self._policy = context, relays, kept, policy
        self._moved_clients = MovedClients(context.table)
        self._journal = Journal("state/gateway-conversations")
        self._forwarder = Forwarder(context.loop, context.counters, upstreams)
        self._admission = FairQueue(context.loop, context.egress.limits.queries, MAX_QUEUED)
        #: Ordered by last use, the least recently used first.
        self._conversations: OrderedDict[_Key, _Conversation] = OrderedDict()
        self._idle_timer = 0
        self._limit = min(MAX_CONVERSATIONS, context.egress.limits.connections)
        self.queries = SocketQueries(context.loop, relays, self._on_query_result)
        #: How many conversations may start before the relays are asked again. It is infinite while they are asked.
        self._starts_until_sweep: float = 0

    def resume(self) -> None:
        """Reopen the previous process's conversations that policy still allows."""
        for packed_key, (fields, address, port, *_) in self._journal.items():
            self._journal.remove(packed_key)
            first = first_datagram(fields)
            if self._is_allowed(first) and (conversation := self._start_conversation(first, address, port)):
                self._touch(conversation, b"")

    def hand_over(self) -> None:
        """Close this process's sockets, and leave the conversations to the next gateway process."""
        self._journal.close()
        while self._conversations:
            self._close_socket(self._conversations.popitem()[1])

    def on_relays_change(self) -> None:
        self._moved_clients.follow(each.reply_path for each in self._conversations.values())

    def on_datagram(self, datagram: Datagram, address: tuple[str, int]) -> None:
        """Forward a datagram from the relay at `address`. The first one of a conversation is checked against policy."""
        key, reply_path = _key_and_reply_path(datagram, address)
        if datagram.destination == RESOLVER:  # a DNS query for this gateway's own resolvers
            self._forward_dns_query(datagram, reply_path)
            return
        conversation = self._conversations.get(key)
        if conversation is not None and self._has_moved(conversation, datagram):
            self._close(key)
            conversation = None
        if conversation is None:
            if not self._is_allowed(datagram):
                self._relays.send(reply_path, b"", kind=DENIED)
                return
            if (conversation := self._start_conversation(datagram, address)) is None:
                self._relays.send(reply_path, b"", kind=NOBODY)
                return
        conversation.reply_path = reply_path
        self._touch(conversation, datagram.payload)
        if conversation.check_route_at == inf:
            conversation.check_route_at = conversation.last_used + _ROUTE_CHECK_DELAY
        try:
            if datagram.traffic_class != conversation.traffic_class:
                ip_header.set_traffic_class(conversation.sock, datagram.traffic_class)
                conversation.traffic_class = datagram.traffic_class
            conversation.sock.send(datagram.payload)
        except OSError as error:
            count_send_error(self._context.counters, error)
            self._on_error(conversation, error)

    def _has_moved(self, conversation: _Conversation, datagram: Datagram) -> bool:
        """Return whether the socket's address is gone or gets no replies, and a new socket would get another.

        Until there is another, the socket keeps its port, because the address may return.
        """
        if conversation.source in self._policy.own_addresses and time.monotonic() < conversation.check_route_at:
            return False
        conversation.check_route_at = inf
        try:
            with _connect(datagram, 0) as probe:
                return _source_of(probe) != conversation.source
        except OSError:
            return False

    def _is_allowed(self, first: Datagram) -> bool:
        return first.party is not None and not self._policy.denial(first.party, first.destination, first.port, UDP)

    def _start_conversation(self, first: Datagram, address: tuple[str, int], port: int = 0) -> _Conversation | None:
        """Open a conversation's socket, at `port` if that is free. Return None on failure."""
        self._make_room()
        key, reply_path = _key_and_reply_path(first, address)
        packed_key = _PACKED_KEY.pack(*key)
        kept_as = f"{PREFIX}egress/{packed_key.hex()}"
        try:
            inherited = self._kept.take(kept_as)
            sock = socket.socket(fileno=inherited[0]) if inherited else _connect(first, port)
        except OSError:
            return None
        sock.setblocking(False)
        ip_header.receive_traffic_class(sock)
        conversation = self._conversations[key] = _Conversation(key, sock, _source_of(sock), reply_path, kept_as)
        self._journal.put(packed_key, (header_fields(first), address, sock.getsockname()[1]))
        watch_socket(self._context.loop, self._context.counters, sock, lambda _: self._on_readable(conversation))
        self._context.counters.add("gateway_out")
        self._idle_timer = self._idle_timer or self._context.loop.call_later(IDLE_TIMEOUT, self._close_idle)
        return conversation

    def _make_room(self) -> None:
        """Look for closed sockets before the limit is reached. At the limit, close the least recently used."""
        self._starts_until_sweep -= 1
        if self._starts_until_sweep <= 0 and len(self._conversations) >= self._limit // 2:
            self._starts_until_sweep = inf
            conversations = sorted(self._conversations.values(), key=lambda each: each.is_confirmed)
            self.queries.ask(((each, each.reply_path) for each in conversations), self._plan_sweep)
        if len(self._conversations) >= self._limit:
            oldest = next(iter(self._conversations.values()))
            self._context.counters.add("udp_evicted" if oldest.is_confirmed else "udp_evicted_unconfirmed")
            self._close(oldest.key)

    def _plan_sweep(self) -> None:
        self._starts_until_sweep = max((self._limit - len(self._conversations)) // 2, self._limit // 32)

    def _on_query_result(self, conversation: _Conversation, is_open: bool | None, asked_at: float) -> None:
        conversation.is_confirmed = bool(is_open)
        is_unchanged = self._conversations.get(conversation.key) is conversation and conversation.last_used <= asked_at
        if is_open is False and is_unchanged:
            self._close(conversation.key)

    def _on_readable(self, conversation: _Conversation) -> None:
        for _ in range(_READS_PER_EVENT):
            try:
                payload, control, _, _ = conversation.sock.recvmsg(1 << 16, ip_header.CONTROL_SIZE)
            except OSError as error:
                self._on_error(conversation, error)
                return
            self._touch(conversation, payload)
            self._relays.send(conversation.reply_path, payload, ip_header.traffic_class_in(control))
            conversation.check_route_at = inf
            conversation.received += 1
            if conversation.received >= STREAM_LENGTH:
                self._kept.keep(conversation.kept_as, conversation.sock.fileno())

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
        self._close_socket(conversation)
        self._journal.remove(_PACKED_KEY.pack(*key))
        self._kept.forget(conversation.kept_as)

    def _close_socket(self, conversation: _Conversation) -> None:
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
        owner = datagram.sender, datagram.instance

        def start(on_done: Callback) -> None:
            def on_answer(answer: bytes) -> None:
                on_done()
                deliver(answer)

            self._forwarder.submit(datagram.payload, owner, over_tcp=True, deliver=on_answer)

        on_overload = partial(reject, self._context.counters, datagram.payload, deliver)
        # All programs share one socket. Sending at once would let a flood delay the queries behind it there.
        self._admission.enqueue(owner, start, on_overload, units_of(datagram.payload), zones_of(datagram.payload))


def _key_and_reply_path(datagram: Datagram, address: tuple[str, int]) -> tuple[_Key, RemotePeer]:
    endpoints = datagram.destination, datagram.port, datagram.source, datagram.source_port  # those of a reply
    return (datagram.sender, *endpoints), RemotePeer(address, datagram.sender, ANSWER, 0, *endpoints, ())


def _source_of(sock: socket.socket) -> bytes:
    return pack(sock.getsockname()[0].partition("%")[0])


def _connect(first: Datagram, port: int) -> socket.socket:
    """Return a socket that is connected to the datagram's destination, from `port` if that is free. Raises OSError."""
    host = unpack(first.destination)
    with outbound_socket(host, socket.SOCK_DGRAM, first.party.uid if first.party else None) as sock:
        if port:
            with suppress(OSError):
                if sock.family == socket.AF_INET6:  # an IPv4 conversation may have the same port
                    sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
                sock.bind(("", port))
        sock.connect((host, first.port))
        return sock.dup()
