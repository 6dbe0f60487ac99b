"""One member's gossip protocol as a pure state machine: bytes and the time go in, effects (effect.py) come out.

It has no I/O, clock or randomness of its own; node.py supplies them. The caller must carry out the returned effects in
order. Times are seconds of any monotonic clock. A peer's input never makes a method raise, except for `serve`,
`stream_done` and the readers of `streams`, which raise Rejected so that the connection can be closed. All rejected
input is counted by reason.
"""

import math
import random
from collections.abc import Callable, Sequence

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from appswitch.cluster.gossip import checksums, wire
from appswitch.cluster.gossip.effect import Effect, UserMessage
from appswitch.cluster.gossip.envelope import Envelope
from appswitch.cluster.gossip.lifeguard import LocalHealth
from appswitch.cluster.gossip.member import MAX_META, MAX_NAME, Member, MemberRecord, MemberState
from appswitch.cluster.gossip.member_states import Roster
from appswitch.cluster.gossip.outbox import Outbox
from appswitch.cluster.gossip.probes import Prober
from appswitch.cluster.gossip.refused import Rejected
from appswitch.cluster.gossip.seal import SealingKeys
from appswitch.cluster.gossip.settings import Address, NodeSettings
from appswitch.cluster.gossip.streams import TcpExchanges
from appswitch.cluster.gossip.sync import Sync, VersionedState
from appswitch.cluster.gossip.wire import Ack, Alive, Dead, IndirectPing, Message, Nack, Ping, Suspect, UserData

_NEVER = float("inf")


def push_pull_scale(members: int) -> int:
    """Return the factor by which the interval of full state exchanges grows above 32 members, as in memberlist."""
    return 1 if members <= 32 else math.ceil(math.log2(members) - 5) + 1


class Core:
    """One member's protocol state. `local_state` returns the state of the *delegate*, the application above it."""

    def __init__(
        self,
        settings: NodeSettings,
        advertise: Address,
        *,
        rng: random.Random,
        count: Callable[[str, int], None],
        local_state: Callable[[bool], bytes],
        versioned_state: VersionedState | None = None,
        now: float,
    ) -> None:
        """Raise ValueError if `settings` are invalid. Without `versioned_state`, only full states are exchanged."""
        if not 0 < len(settings.name.encode()) <= MAX_NAME:
            raise ValueError(f"a member's name has 1 to {MAX_NAME} octets")
        _check_meta(settings.meta)
        self._timings = settings.timings
        self._keys = SealingKeys(settings.keys) if settings.keys else None
        self._rng = rng
        self._count = count
        self._envelope = Envelope(settings.label, self._keys, settings.limits.packet)
        self._outbox = Outbox(self._envelope, settings)
        self._health = LocalHealth(settings.timings.awareness_max)
        self._roster = Roster(settings, advertise, self._outbox, self._health, rng, count, now)
        self._prober = Prober(settings, self._roster, self._outbox, self._health, rng, count, self._stream_ping, now)
        self._versioned_state = versioned_state
        self._differences = checksums.Differences()
        sync = None
        if versioned_state is not None:
            sync = Sync(self._roster, self._outbox, versioned_state, rng, settings.limits)
        self.streams = TcpExchanges(
            settings, self._roster, self._outbox, self._prober, sync, rng, count, local_state, self._is_addressed_to_us
        )
        self._next_gossip = _NEVER  # while no broadcast is queued
        self._last_gossip = -_NEVER
        self._next_burst = _NEVER  # a burst sends urgent broadcasts at once, ahead of the gossip interval
        self._last_burst = -_NEVER
        self._wide_burst = False  # the next burst has more than relayed broadcasts, so it goes to more members
        self._next_push_pull = now + rng.uniform(0, self._timings.push_pull_interval)
        self._next_reconnect = now + rng.uniform(0, self._timings.reconnect_interval)

    # Membership

    @property
    def local(self) -> Member:
        return self._roster.local.snapshot()

    def members(self) -> list[Member]:
        """Return all members, including the dead ones and this one."""
        return [record.snapshot() for record in self._roster.records.values()]

    @property
    def revision(self) -> int:
        """A number that grows whenever the result of `members` may have changed."""
        return self._roster.revision

    @property
    def live_count(self) -> int:
        return self._roster.live

    def departed(self) -> set[str]:
        return self._roster.departed

    def member(self, name: str) -> Member | None:
        record = self._roster.records.get(name)
        return record.snapshot() if record else None

    @property
    def payload_limit(self) -> int:
        """The maximum size of a user message, in bytes: that of a message, less its type byte."""
        return self._outbox.max_message - 1

    @property
    def has_announced_leave(self) -> bool:
        """Whether this member is leaving, and has finished broadcasting that (or has no peers left)."""
        roster = self._roster
        return roster.leaving and (roster.live <= 1 or not self._outbox.broadcasts.has("member " + roster.local.name))

    # Timers

    def due(self) -> float:
        """Return the time at which `tick` must be called next."""
        next_send = self._next_gossip if self._next_burst == _NEVER else self._next_burst
        if self._roster.leaving:
            return min(next_send, self._roster.due())
        return min(next_send, self._roster.due(), self._prober.due(), self._next_push_pull, self._next_reconnect)

    def tick(self, now: float) -> list[Effect]:
        for suspect in self._roster.tick(now):
            if (stream := self.streams.ask_suspect(suspect, now)) is not None:
                self._outbox.effects.append(stream)
        if not self._roster.leaving:
            self._prober.tick(now)
            self._exchange_states(now)
        return self._finish(now)

    # Datagrams

    def receive(self, datagram: bytes, source: Address, now: float) -> list[Effect]:
        self._count("gossip_received", 1)
        try:
            messages = self._envelope.unwrap(datagram)
        except Rejected as refused:
            self.streams.count_rejected(refused)
            return []
        for message in messages:
            try:
                self._handle(wire.decode(message), source, now)
            except Rejected as refused:
                self.streams.count_rejected(refused)
        return self._finish(now)

    def _handle(self, message: Message, source: Address, now: float) -> None:
        match message:
            case Ping(seq, node):
                if self._is_addressed_to_us(node):
                    self._outbox.post(wire.encode(Ack(seq, self._packed_checksum())), source)
            case Ack(seq, payload):
                if (target := self._prober.on_ack(seq, now)) is not None:
                    self._on_peer_checksum(target, payload, now)
            case UserData(payload):
                self._outbox.effects.append(UserMessage(payload))
            case Alive():
                self._roster.alive(message, now)
            case Suspect():
                self._roster.suspect(message, now)
            case Dead():
                self._roster.reported_dead(message, now)
            case IndirectPing():
                self._prober.relay(message, source, now)
            case Nack(seq):
                self._prober.nack(seq, source, now)
            case _:
                raise wire.malformed("a message that is not allowed in datagrams")

    def _is_addressed_to_us(self, node: str) -> bool:
        if node in ("", self._roster.local.name):
            return True
        self._count("gossip_misdirected", 1)
        return False

    def _packed_checksum(self) -> bytes:
        return b"" if self._versioned_state is None else checksums.pack(self._versioned_state.checksum())

    def _on_peer_checksum(self, peer: MemberRecord, payload: bytes, now: float) -> None:
        """Repair a difference between our state and that of a member that has answered a probe; see checksums.py."""
        if (state := self._versioned_state) is None or not peer.reachable:
            return
        difference = checksums.difference(state.checksum(), payload)
        update = state.recent_update(difference)
        if update is not None and len(update) <= self.payload_limit:
            self._outbox.post_together([wire.encode(UserData(update))], peer.endpoint, peer.versions)
        if self._differences.should_compare(difference):
            self._start_exchange(peer, now)

    # TCP exchanges

    def serve(self, message: Message, now: float, cipher: AESGCM | None = None) -> tuple[bytes | None, list[Effect]]:
        """Answer an inbound TCP request with any response and the effects, or raise Rejected.

        The response uses the request's key, `cipher`, so that a peer that missed a key change can read it.
        """
        try:
            answer = self.streams.answer(message, now, cipher)
        except Rejected as refused:
            self.streams.count_rejected(refused)
            raise
        return answer, self._finish(now)

    def stream_done(self, stream_id: int, message: Message | None, now: float) -> list[Effect]:
        """Handle the response to a `Stream`, or None if it failed. Raises Rejected if the response is invalid."""
        try:
            self.streams.done(stream_id, message, now)
        except Rejected as refused:
            self.streams.count_rejected(refused)
            raise
        return self._finish(now)

    def _stream_ping(self, to: Address, ping: Ping, deadline: float) -> None:
        self._outbox.effects.append(self.streams.ping(to, ping, deadline))

    # Requests of the delegate

    def broadcast(self, payload: bytes, now: float, *, about: str | None = None, relay: bool = False) -> list[Effect]:
        """Broadcast a user message, starting immediately. It replaces a queued one with the same subject, `about`.

        `relay` means that other members spread it too, so the first burst goes to fewer members. Raises ValueError if
        the payload exceeds `payload_limit`.
        """
        self._check_payload(payload)
        subject = about and "user " + about  # the prefix keeps it apart from the subjects "member NAME"
        if dropped := self._outbox.broadcasts.add(wire.encode(UserData(payload)), subject):
            self._count("gossip_full", dropped)
        self._wide_burst = self._wide_burst or not relay
        self._roster.urgent = True
        return self._finish(now, wide=False)

    def send(self, name: str, payload: bytes, now: float) -> list[Effect]:
        """Send a user message once to one live member. Raises ValueError if it exceeds `payload_limit`."""
        self._check_payload(payload)
        record = self._roster.records.get(name)
        if record is not None and record.reachable and record is not self._roster.local:
            self._outbox.post(wire.encode(UserData(payload)), record.endpoint, record.versions)
        return self._finish(now)

    def leave(self, now: float) -> list[Effect]:
        """Announce that this member is leaving. `has_announced_leave` becomes true when that is done."""
        self._roster.leave(now)
        return self._finish(now)

    def forget(self, name: str) -> None:
        self._roster.forget(name)

    def expel(self, name: str, now: float) -> list[Effect]:
        """Mark another member as having left; see `Roster.expel`."""
        self._roster.expel(name, now)
        return self._finish(now)

    def set_address(self, advertise: Address, now: float) -> list[Effect]:
        self._roster.change_self(advertise, self._roster.local.meta)
        return self._finish(now)

    @property
    def has_stale_address(self) -> bool:
        """Whether a peer lists this member at an outdated address."""
        return self._roster.stale_address is not None

    def leave_old_address(self, advertise: Address, now: float, *, alive: bool) -> list[Effect]:
        """Switch to a new address, and announce a leave from the old one; see `Roster.leave_old_address`."""
        self._roster.leave_old_address(advertise, alive=alive)
        return self._finish(now)

    def set_meta(self, meta: bytes, now: float) -> list[Effect]:
        """Announce this member's new metadata. Raises ValueError if it exceeds 512 bytes."""
        _check_meta(meta)
        self._roster.change_self(self._roster.local.endpoint, meta)
        return self._finish(now)

    def set_keys(self, keys: Sequence[bytes]) -> None:
        assert self._keys is not None, "encryption cannot be enabled at run time"
        self._keys.replace(keys)

    @property
    def sealed(self) -> int:
        """The number of packets that this member has encrypted."""
        return self._keys.sealed if self._keys is not None else 0

    def _check_payload(self, payload: bytes) -> None:
        if len(payload) > self.payload_limit:
            raise ValueError(f"a user message of {len(payload)} octets: at most {self.payload_limit}")

    # Sending broadcasts

    def _finish(self, now: float, *, wide: bool = True) -> list[Effect]:
        """Send or schedule the broadcasts, and return all effects. `wide` lets an urgent one go to more members."""
        if self._roster.urgent:
            self._roster.urgent = False
            self._wide_burst = self._wide_burst or wide
            if self._next_burst == _NEVER:
                self._next_burst = self._last_burst + self._timings.burst_spacing
        if now >= self._next_burst:
            self._burst(now)
        self._outbox.is_burst_pending = self._next_burst != _NEVER
        if len(self._outbox.broadcasts) and self._next_gossip == _NEVER:
            # After an idle period, send immediately, unless a pending burst will carry the broadcasts.
            last = now if self._outbox.is_burst_pending else max(self._last_gossip, self._last_burst)
            self._next_gossip = last + self._timings.gossip_interval
        if now >= self._next_gossip and not self._outbox.is_burst_pending:
            self._last_gossip = now
            self._next_gossip = now + self._timings.gossip_interval
            self._gossip(now)
        if not len(self._outbox.broadcasts):
            self._next_gossip = _NEVER
        return self._outbox.take()

    def _burst(self, now: float) -> None:
        """Send the new broadcasts to several members now, without waiting for the gossip interval."""
        fanout = self._timings.burst_nodes if self._wide_burst else self._timings.gossip_nodes
        targets = [record.endpoint for record in self._roster.pick(fanout, lambda record: record.reachable)]
        more = bool(targets) and self._outbox.burst(targets)
        self._last_burst = now
        self._next_burst = now + self._timings.burst_spacing if more else _NEVER
        self._wide_burst = self._wide_burst and more

    def _gossip(self, now: float) -> None:
        def is_recipient(record: MemberRecord) -> bool:
            died_recently = record.state == MemberState.DEAD and now - record.since < self._timings.gossip_to_the_dead
            return record.reachable or died_recently

        if not (targets := self._roster.pick(self._timings.gossip_nodes, is_recipient)):
            self._outbox.broadcasts.clear()  # members that join later get everything by push/pull
        for record in targets:
            self._outbox.gossip(record.endpoint, record.versions)

    def _exchange_states(self, now: float) -> None:
        """Exchange state with a live member, and sometimes a failed one so that partitions heal (Serf's rule)."""
        if now >= self._next_push_pull:
            self._next_push_pull = now + self._timings.push_pull_interval * push_pull_scale(self._roster.live)
            for record in self._roster.pick(1, lambda record: record.state == MemberState.ALIVE):
                self._start_exchange(record, now)
        if now >= self._next_reconnect:
            self._next_reconnect = now + self._timings.reconnect_interval
            if self._roster.live == len(self._roster.records):
                return
            # Include members that left, because another member may have announced that in their name.
            gone = [record for record in self._roster.order if not record.reachable]
            if gone and self._rng.random() <= len(gone) / self._roster.live:
                endpoint = self._rng.choice(gone).endpoint
                self._outbox.effects.append(self.streams.push_pull(endpoint, join=False, now=now))

    def _start_exchange(self, record: MemberRecord, now: float) -> None:
        if (stream := self.streams.exchange(record.name, now)) is not None:
            self._outbox.effects.append(stream)


def _check_meta(meta: bytes) -> None:
    if len(meta) > MAX_META:
        raise ValueError(f"meta of {len(meta)} octets: at most {MAX_META}")
