"""Failure detection: probes one member after another, and probes on behalf of others (SWIM 4.3, Lifeguard IV).

A probe lasts `probe_interval`, or longer while this member is slow. It starts with a UDP ping, which is repeated. After
`probe_timeout`, other members ("helpers") are asked to ping the target, and a ping is also sent by TCP. An ack by any
of these paths ends the probe. The target becomes a suspect if the time runs out, or earlier if every helper sends a
nack and this member's own health is good.
"""

import random
from collections.abc import Callable
from dataclasses import InitVar, dataclass, field

from appswitch.cluster.gossip import wire
from appswitch.cluster.gossip.lifeguard import LocalHealth
from appswitch.cluster.gossip.member import MemberRecord, MemberState
from appswitch.cluster.gossip.member_states import Roster
from appswitch.cluster.gossip.outbox import Outbox
from appswitch.cluster.gossip.settings import Address, NodeSettings
from appswitch.cluster.gossip.wire import Ack, IndirectPing, Nack, Ping, Suspect

_NEVER = float("inf")
#: The fraction of `probe_timeout` after which a helper sends its nack, so that it arrives in time (Lifeguard).
_NACK_FRACTION = 0.8


@dataclass(slots=True)
class _Probe:
    """This member's probe in progress."""

    target: MemberRecord
    incarnation: int
    seq: int
    started_at: float
    repeat_at: float  # when to repeat the ping
    deadline: float
    is_indirect: bool = False
    helpers: int = 0
    expected_nacks: int = 0
    nacks: set[Address] = field(default_factory=set)  # the helpers that sent a nack
    silent_helpers: dict[Address, tuple[bytes, bytes]] = field(default_factory=dict)  # helper: (request, versions)
    ask_again_at: float = _NEVER


@dataclass(slots=True)
class _Relay:
    """A probe on behalf of another member."""

    ping: bytes
    to: Address
    repeat_at: float
    requester: Address
    seq: int  # the requester's sequence number
    nack: bool
    deadline: float  # first for sending the nack, then for forwarding a late ack


@dataclass(eq=False, repr=False)
class Prober:
    _settings: NodeSettings
    _roster: Roster
    _outbox: Outbox
    _health: LocalHealth
    _rng: random.Random
    _count: Callable[[str, int], None]
    _stream_ping: Callable[[Address, Ping, float], None]
    now: InitVar[float]

    def __post_init__(self, now: float) -> None:
        self._timings = self._settings.timings
        self._seq = self._rng.getrandbits(32)
        self._next_probe_at = now + self._rng.uniform(0, self._timings.probe_interval)
        self._index = 0
        self._probe: _Probe | None = None
        # Probes for others by our sequence number, ordered by deadline: before their nack is due, and after it.
        self._relays: dict[int, _Relay] = {}
        self._late_relays: dict[int, _Relay] = {}

    def due(self) -> float:
        """Return the time at which `tick` must be called next."""
        relay = min((min(relay.repeat_at, relay.deadline) for relay in self._relays.values()), default=_NEVER)
        if (probe := self._probe) is None:
            return min(self._next_probe_at, relay)
        next_stage = probe.deadline if probe.is_indirect else probe.started_at + self._timings.probe_timeout
        return min(probe.repeat_at, probe.ask_again_at, next_stage, relay)

    def tick(self, now: float) -> None:
        while _earliest_deadline(self._relays) <= now:
            seq = next(iter(self._relays))
            relay = self._late_relays[seq] = self._relays.pop(seq)
            relay.deadline = now + self._timings.probe_interval
            if relay.nack:
                self._outbox.post(wire.encode(Nack(relay.seq)), relay.requester)
        for relay in self._relays.values():
            if now >= relay.repeat_at:
                relay.repeat_at = now + self._timings.probe_repeat
                self._outbox.post_together([relay.ping], relay.to)
        if (probe := self._probe) is not None:
            timeout = self._timings.probe_timeout
            if now >= probe.repeat_at:
                self._repeat(probe, now)
            if not probe.is_indirect and now >= probe.started_at + timeout:
                # If this tick is late, extend the deadline, so that the helpers still get their full time.
                probe.deadline += max(0.0, now - probe.started_at - timeout)
                self._ask_helpers(probe, now)
            if now >= probe.ask_again_at:
                self._ask_again(probe, now)
            if now >= probe.deadline:
                self._fail_probe(probe, now)
        if self._probe is None and now >= self._next_probe_at:
            self._start_probe(now)

    def on_ack(self, seq: int, now: float) -> MemberRecord | None:
        """Handle an ack: forward it if the probe was for another member, or end our own probe and return its target."""
        relay = self._relays.pop(seq, None) or self._late_relays.pop(seq, None)
        if relay is not None:
            self._outbox.post(wire.encode(Ack(relay.seq)), relay.requester)
        elif (probe := self._probe) is not None and probe.seq == seq:
            self._health.change(-1)
            self._end_probe(probe, now)
            return probe.target
        return None

    def on_stream_ack(self, seq: int, now: float) -> None:
        """Handle an ack that arrived by TCP."""
        if self._probe is not None and self._probe.seq == seq:
            self._count("gossip_udp_lost", 1)
            self.on_ack(seq, now)

    def nack(self, seq: int, source: Address, now: float) -> None:
        """Handle a helper's report that the target did not answer it either."""
        probe = self._probe
        if probe is not None and probe.seq == seq:
            probe.nacks.add(source)
            probe.silent_helpers.pop(source, None)
            if len(probe.nacks) == probe.helpers and not self._health.score:
                self._fail_probe(probe, now)  # every helper has failed, so there is nothing to wait for

    def relay(self, message: IndirectPing, requester: Address, now: float) -> None:
        """Probe for another member. A repeated request gets the nack again, because the first must have been lost."""
        while _earliest_deadline(self._late_relays) <= now:
            del self._late_relays[next(iter(self._late_relays))]
        if any((other.requester, other.seq) == (requester, message.seq) for other in self._relays.values()):
            return
        if any((other.requester, other.seq) == (requester, message.seq) for other in self._late_relays.values()):
            if message.nack:
                self._outbox.post_together([wire.encode(Nack(message.seq))], requester)
            return
        if len(self._relays) + len(self._late_relays) >= self._settings.limits.relays:
            self._count("gossip_busy", 1)
            return
        seq = self._new_seq()
        ping, target = wire.encode(Ping(seq, message.node)), (message.target, message.port)
        repeat_at, deadline = now + self._timings.probe_repeat, now + _NACK_FRACTION * self._timings.probe_timeout
        self._relays[seq] = _Relay(ping, target, repeat_at, requester, message.seq, message.nack, deadline)
        self._outbox.post(ping, target)

    def _new_seq(self) -> int:
        self._seq = (self._seq + 1) & 0xFFFFFFFF  # a number returns long after its last use
        return self._seq

    def _start_probe(self, now: float) -> None:
        self._next_probe_at = now + self._timings.probe_interval
        if (target := self._next_target(now)) is None:
            return
        interval = self._health.scale(self._timings.probe_interval)
        repeat_at = now + self._timings.probe_repeat
        probe = self._probe = _Probe(target, target.incarnation, self._new_seq(), now, repeat_at, now + interval)
        ping = wire.encode(Ping(probe.seq, target.name))
        if self._should_notify(target):
            suspicion = wire.encode(Suspect(target.incarnation, target.name, self._roster.local.name))
            self._outbox.post_together([ping, suspicion], target.endpoint, target.versions)
        else:
            self._outbox.post(ping, target.endpoint, target.versions)

    def _repeat(self, probe: _Probe, now: float) -> None:
        target = probe.target
        self._outbox.post_together([wire.encode(Ping(probe.seq, target.name))], target.endpoint, target.versions)
        probe.repeat_at = now + self._timings.probe_repeat
        if probe.repeat_at > probe.started_at + 2 * self._timings.probe_timeout:
            probe.repeat_at = _NEVER

    def _should_notify(self, target: MemberRecord) -> bool:
        """Return whether the ping should also tell the target that it is suspected (Lifeguard IV.C, "buddy system")."""
        return target.state == MemberState.SUSPECT

    def _next_target(self, now: float) -> MemberRecord | None:
        """Return the next target of a shuffled round over all members. This bounds the time to detect any failure."""
        for _ in range(2):  # the rest of this round, then a new one
            order = self._roster.order
            while self._index < len(order):
                record = order[self._index]
                self._index += 1
                if record.reachable:
                    return record
            self._roster.forget_old(now)
            self._index = 0
        return None

    def _ask_helpers(self, probe: _Probe, now: float) -> None:
        probe.is_indirect = True
        target = probe.target
        helpers = self._roster.pick(
            self._timings.indirect_probes,
            lambda record: record.state == MemberState.ALIVE and record.name != target.name,
        )
        probe.helpers = len(helpers)
        for helper in helpers:
            nack = helper.versions[1] >= 4  # its highest protocol version; 4 added nacks
            probe.expected_nacks += nack
            request = IndirectPing(probe.seq, target.address, target.port, target.name, nack)
            self._outbox.post(wire.encode(request), helper.endpoint, helper.versions)
            if nack:
                probe.silent_helpers[helper.endpoint] = wire.encode(request), helper.versions
        probe.ask_again_at = now + self._timings.probe_repeat
        if target.versions[1] >= 3:  # protocol version 3 added pings by TCP
            self._stream_ping(target.endpoint, Ping(probe.seq, target.name), probe.deadline)

    def _ask_again(self, probe: _Probe, now: float) -> None:
        """Ask silent helpers again. Nacks are better evidence than a timeout, and must survive a lost datagram."""
        for helper, (request, versions) in probe.silent_helpers.items():
            self._outbox.post_together([request], helper, versions)
        probe.ask_again_at = now + self._timings.probe_repeat
        if not probe.silent_helpers or probe.ask_again_at > probe.started_at + 3 * self._timings.probe_timeout:
            probe.ask_again_at = _NEVER

    def _fail_probe(self, probe: _Probe, now: float) -> None:
        self._count("gossip_probe_failed", 1)
        # Missing nacks suggest that the problem is with this member, not with the target.
        self._health.change(max(0, probe.expected_nacks - len(probe.nacks)) if probe.expected_nacks else 1)
        self._end_probe(probe, now)
        self._roster.suspect(Suspect(probe.incarnation, probe.target.name, self._roster.local.name), now)

    def _end_probe(self, probe: _Probe, now: float) -> None:
        self._probe = None
        self._next_probe_at = max(now, probe.started_at + self._timings.probe_interval)


def _earliest_deadline(relays: dict[int, _Relay]) -> float:
    return next(iter(relays.values())).deadline if relays else _NEVER
