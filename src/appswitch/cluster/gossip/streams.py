"""The gossip's exchanges over TCP: full states (push/pull), digest comparisons, and pings when UDP gets no ack.

It returns `Stream` effects, and node.py makes the connections. A *rival* is another live member with our name.
"""

import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from appswitch.cluster.gossip import stream_framing, sync_messages, tags, wire
from appswitch.cluster.gossip.effect import MergeState, Stream, UserMessage
from appswitch.cluster.gossip.member import MemberRecord, MemberState
from appswitch.cluster.gossip.member_states import Roster
from appswitch.cluster.gossip.outbox import Outbox
from appswitch.cluster.gossip.probes import Prober
from appswitch.cluster.gossip.refused import Rejected
from appswitch.cluster.gossip.settings import Address, NodeSettings
from appswitch.cluster.gossip.sync import Sync, SyncRequest
from appswitch.cluster.gossip.wire import Ack, Alive, ErrorMessage, Message, Ping, PushPull, SyncData, UserData


@dataclass(eq=False, repr=False)
class TcpExchanges:
    """Starts and answers TCP exchanges, and tracks the pending ones. The resulting effects go to the outbox."""

    _settings: NodeSettings
    _roster: Roster
    _outbox: Outbox
    _prober: Prober
    _sync: Sync | None  # None if only full states are exchanged
    _rng: random.Random
    _count: Callable[[str, int], None]
    _local_state: Callable[[bool], bytes]  # the application's state; the argument is true for a join
    _is_addressed_to_us: Callable[[str], bool]  # whether a ping for this name is meant for this member

    def __post_init__(self) -> None:
        self._label, self._keys = self._outbox.envelope.label, self._outbox.envelope.keys
        self._limits, self._timeout = self._settings.limits, self._settings.timings.stream_timeout
        #: Pending exchanges by id: the sequence number of a ping, None for a push/pull, or the request of a sync.
        self._pending: dict[int, int | SyncRequest | None] = {}
        self._last_id = 0
        self._last_served_seq: int | None = None  # of the last ping that this member answered

    def reader(self) -> stream_framing.Reader:
        """Return a parser for one connection. Pass the errors that it raises to `count_rejected`."""
        return stream_framing.Reader(self._label, self._keys, self._limits.stream, self._limits.members)

    def count_rejected(self, refused: Rejected) -> None:
        self._count("gossip_" + refused.reason, 1)

    def push_pull(self, to: Address, join: bool, now: float) -> Stream:
        """Start an exchange of full states with the member at this address."""
        self._count("gossip_whole", 1)
        message = self._roster.push_pull(self._local_state(join), join)
        return self._stream(to, message, None, now + self._timeout)

    def exchange(self, name: str, now: float) -> Stream | None:
        """Start to sync with a member, by comparison if it can, else by full states. Return None if it is unknown."""
        if (record := self._roster.records.get(name)) is None:
            return None
        if self._sync is None or not tags.includes(record.meta, sync_messages.TAG):
            return self.push_pull(record.endpoint, join=False, now=now)
        self._count("gossip_compared", 1)
        return self._start_request(self._sync.compare(record.endpoint), now)

    def fetch(self, name: str, wanted: Mapping[str, bytes], now: float) -> Stream | None:
        """Like `exchange`, but fetch only application state newer than the `wanted` versions (at most 256)."""
        if (record := self._roster.records.get(name)) is None:
            return None
        if self._sync is None or not tags.includes(record.meta, sync_messages.TAG):
            return self.push_pull(record.endpoint, join=False, now=now)
        return self._start_request(self._sync.fetch(record.endpoint, wanted), now)

    def ask_suspect(self, suspect: MemberRecord, now: float) -> Stream | None:
        """Tell a member that it is suspected, so that it answers with its refutation.

        Return None if it cannot sync, or if too many exchanges are pending. It can then refute only by gossip.
        """
        if self._sync is None or not tags.includes(suspect.meta, sync_messages.TAG):
            return None
        if len(self._pending) >= self._limits.streams:
            return None
        return self._start_request(self._sync.swap_member(suspect.endpoint, suspect.name), now)

    def _start_request(self, request: SyncRequest, now: float) -> Stream:
        if request.question is None:
            return self.push_pull(request.to, join=False, now=now)
        message = SyncData(sync_messages.encode(request.question))
        return self._stream(request.to, message, request, now + self._timeout)

    def answer(self, message: Message, now: float, cipher: AESGCM | None = None) -> bytes | None:
        """Return the response to a peer's request, if any; see `Core.serve`. Raises Rejected."""
        answer: Message | None = None
        match message:
            case PushPull(members=[sender, *_], join=True) if refusal := self._join_refusal(sender.alive):
                self._count("gossip_incompatible", 1)
                answer = ErrorMessage(refusal)
            case PushPull():
                self._roster.check_versions(message.members)
                self._count("gossip_whole", 1)
                user = self._local_state(message.join)
                self._roster.merge(message.members, now, urgent=message.join)
                answer = self._roster.push_pull(user, message.join)
                self._merge_state(message)
            case Ping(seq, node):
                if self._is_addressed_to_us(node):
                    self._last_served_seq = seq
                    answer = Ack(seq)
            case UserData(payload):
                self._outbox.effects.append(UserMessage(payload))
            case SyncData(body) if self._sync is not None:
                answer = SyncData(sync_messages.encode(self._sync.answer(body, now)))
            case _:
                raise wire.malformed("a message that does not begin an exchange")
        return None if answer is None else self.seal(answer, cipher)

    def _join_refusal(self, sender: Alive) -> str | None:
        """Return why a member may not join, or None. A switch lists itself first in its state."""
        return self._settings.join_refusal(sender.node, sender.meta)

    def done(self, stream_id: int, message: Message | None, now: float) -> None:
        """Handle the result of an exchange; see `Core.stream_done`. Raises Rejected."""
        pending = self._pending.pop(stream_id)
        match message:
            case None:
                if not isinstance(pending, int):
                    self._count("gossip_stream_failed", 1)
            case Ack(acked_seq) if pending == acked_seq:
                self._prober.on_stream_ack(acked_seq, now)
            case PushPull() if pending is None:
                self._roster.check_versions(message.members)
                self._roster.merge(message.members, now)
                self._merge_state(message)
            case SyncData(body) if isinstance(pending, SyncRequest) and self._sync is not None:
                if (request := self._sync.on_answer(pending, body, now)) is not None:
                    self._outbox.effects.append(self._start_request(request, now))
            case ErrorMessage(text):
                raise Rejected("stream_failed", f"it answered: {text}")
            case _:
                raise wire.malformed("an answer to something else")

    def rival(self, message: Message) -> Address | None:
        """Return the other address at which a push/pull response lists our name as live. Call this before `done`."""
        local = self._roster.local
        if isinstance(message, PushPull):
            for entry in message.members:
                endpoint = (entry.alive.address, entry.alive.port)
                if entry.alive.node == local.name and entry.state <= MemberState.SUSPECT and endpoint != local.endpoint:
                    return endpoint
        return None

    def ask_rival(self, to: Address, deadline: float) -> Stream:
        """Start a ping for our own name at another address; see `is_rival`."""
        seq = self._rng.getrandbits(32)
        return self._stream(to, Ping(seq, self._roster.local.name), seq, deadline)

    def is_rival(self, asked: Stream, answer: Message) -> bool:
        """Return whether another member answered `ask_rival`. An old address of ours may lead back to ourselves."""
        seq = self._pending[asked.id]
        return isinstance(answer, Ack) and answer.seq == seq and seq != self._last_served_seq

    def ping(self, to: Address, ping: Ping, deadline: float) -> Stream:
        return self._stream(to, ping, ping.seq, deadline)

    def _stream(self, to: Address, message: Message, pending: int | SyncRequest | None, deadline: float) -> Stream:
        self._last_id += 1
        self._pending[self._last_id] = pending
        return Stream(self._last_id, to, self.seal(message), deadline)

    def seal(self, message: Message, cipher: AESGCM | None = None) -> bytes:
        return stream_framing.seal(wire.encode(message), self._label, self._keys, cipher)

    def _merge_state(self, message: PushPull) -> None:
        if message.user:
            self._outbox.effects.append(MergeState(message.user, message.join))
