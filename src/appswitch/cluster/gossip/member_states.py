"""The member list, and how alive, suspect and dead messages change it (SWIM, section 4, with memberlist's rules).

Messages about a member are ordered by its incarnation, a counter that only the member itself raises. Two rules differ
from memberlist. A higher incarnation may also bring a new address, because hosts' addresses change. And each member
declares a failure by itself, because another's verdict may come from the far side of a partition that has just ended.

Such a verdict counts only as a suspicion, and the member asks the suspect directly. The end of an outage therefore does
not disturb hosts that never lost contact, although they may be listed as `suspect` for a moment.
"""

import random
from collections.abc import Callable, Iterable
from dataclasses import InitVar, dataclass

from appswitch.cluster.gossip import wire
from appswitch.cluster.gossip.effect import MemberChanged
from appswitch.cluster.gossip.lifeguard import LocalHealth, Suspicion
from appswitch.cluster.gossip.member import MemberEvent, MemberRecord, MemberState, pack_address
from appswitch.cluster.gossip.outbox import Outbox
from appswitch.cluster.gossip.refused import Rejected
from appswitch.cluster.gossip.settings import Address, NodeSettings
from appswitch.cluster.gossip.wire import Alive, Dead, MemberEntry, Message, PushPull, Suspect

#: The number of departures of unknown members that are remembered. Further ones are not.
_MAX_DEPARTED = 4096


@dataclass(eq=False, repr=False)
class Roster:
    """All members as this one sees them. Changes are broadcast, and reported to the application, through `_outbox`."""

    _settings: NodeSettings
    advertise: InitVar[Address]
    _outbox: Outbox
    _health: LocalHealth
    _rng: random.Random
    _count: Callable[[str, int], None]
    now: InitVar[float]

    def __post_init__(self, advertise: Address, now: float) -> None:
        settings = self._settings
        self._timings = settings.timings
        versions = bytes([1, 5, 2, *settings.versions])  # memberlist's protocol: minimum, maximum, current
        raw = pack_address(advertise[0])
        self.local = MemberRecord(settings.name, raw, *advertise, settings.meta, versions, 1, MemberState.ALIVE, now)
        self.records: dict[str, MemberRecord] = {settings.name: self.local}
        #: The other members, in probe order.
        self.order: list[MemberRecord] = []
        self.suspicions: dict[str, Suspicion] = {}
        #: The names of members that had already left when we first learned of them.
        self.departed: set[str] = set()
        self.leaving = False
        #: The outdated (address, port) at which a peer lists this member, typically from before a restart.
        self.stale_address: tuple[bytes, int] | None = None
        #: Whether a queued broadcast should be sent immediately.
        self.urgent = False
        #: The number of live members, including this one.
        self.live = 1
        #: A number that grows whenever a record may have changed.
        self.revision = 0
        self._address_refuted_at = float("-inf")

    def due(self) -> float:
        """Return the time at which `tick` must be called next."""
        return min((suspicion.due for suspicion in self.suspicions.values()), default=float("inf"))

    def tick(self, now: float) -> list[MemberRecord]:
        """Declare dead the suspects whose deadline has passed, and return those that must now be asked directly."""
        to_ask = []
        for name in [name for name, suspicion in self.suspicions.items() if suspicion.due <= now]:
            record = self.records[name]
            suspicion = self.suspicions[name]
            if suspicion.is_last_question:
                self.dead(Dead(record.incarnation, name, self.local.name), now)
                continue
            is_excused = now - record.since < self._timings.restart_grace and self._settings.is_restarting(name)
            suspicion.is_last_question = not is_excused
            suspicion.asked_at = now
            to_ask.append(record)
        return to_ask

    def pick(self, limit: int, predicate: Callable[[MemberRecord], bool]) -> list[MemberRecord]:
        """Return up to `limit` random other members, at a cost that does not grow with the cluster."""
        if limit <= 0:
            return []
        if len(self.order) <= 3 * limit:
            candidates = [record for record in self.order if predicate(record)]
            return self._rng.sample(candidates, min(limit, len(candidates)))
        chosen: dict[str, MemberRecord] = {}
        max_draws = 3 * len(self.order) if len(self.order) < 64 else 8 * limit  # so fewer than `limit` may be found
        for _ in range(max_draws):
            record = self._rng.choice(self.order)
            if record.name not in chosen and predicate(record):
                chosen[record.name] = record
                if len(chosen) == limit:
                    break
        return list(chosen.values())

    def others(self) -> Iterable[MemberRecord]:
        """Return the other members that are alive or only suspected."""
        return (record for record in self.order if record.reachable)

    def alive(self, message: Alive, now: float, *, urgent: bool = False) -> None:
        """Handle an Alive message: a member joined, refuted a suspicion, moved, or changed its metadata."""
        if message.node == self.local.name:
            self._alive_self(message, now)
            return
        record = self.records.get(message.node)
        address = message.address
        if not self._settings.admits(message.node, address):
            return
        if record is not None and message.incarnation <= record.incarnation:
            if record.endpoint == (address, message.port):
                return
            if not self._may_reclaim(record, now):
                if record.reachable and message.incarnation == record.incarnation:
                    self._count("gossip_conflict", 1)
                return
        if record is None and (record := self._add_record(message, address, now)) is None:
            return
        event = None
        if not record.reachable:
            event = MemberEvent.JOINED
            self._adjust_live_count(1)
        elif (record.endpoint, record.meta) != ((address, message.port), message.meta):
            event = MemberEvent.UPDATED
        self.suspicions.pop(message.node, None)
        record.incarnation = message.incarnation
        record.raw_address, record.address, record.port = message.raw_address, address, message.port
        record.meta, record.versions = message.meta, message.versions
        self._set_state(record, MemberState.ALIVE, now)
        self._broadcast(message.node, wire.encode(message), urgent)
        if event is not None:
            self._outbox.effects.append(MemberChanged(record.snapshot(), event))

    def suspect(self, message: Suspect, now: float) -> None:
        """Handle a Suspect message: a member did not answer a probe."""
        record = self.records.get(message.node)
        if record is None or message.incarnation < record.incarnation:
            return
        suspicion = self.suspicions.get(message.node)
        is_newer = suspicion is not None and message.incarnation > record.incarnation  # it has refuted our suspicion
        if suspicion is not None and not is_newer:
            if suspicion.confirm(message.source):
                self._broadcast(message.node, wire.encode(message))
            return
        if record.state != MemberState.ALIVE and not is_newer:
            return
        if record is self.local:
            self._refute(message.incarnation)
            return
        self._broadcast(message.node, wire.encode(message))
        record.incarnation = message.incarnation
        self._set_state(record, MemberState.SUSPECT, now)
        self.suspicions[message.node] = Suspicion(message.source, self.live, self._timings, now)

    def reported_dead(self, message: Dead, now: float) -> None:
        """Handle a Dead message from the network. A failure only counts as a fully confirmed suspicion."""
        if message.node in (message.source, self.local.name):
            self.dead(message, now)
            return
        self.suspect(Suspect(message.incarnation, message.node, message.source), now)
        if message.node in self.suspicions and message.incarnation == self.records[message.node].incarnation:
            self.suspicions[message.node].shorten()

    def dead(self, message: Dead, now: float) -> None:
        """Mark a member as gone. If the member itself is the source, it has left rather than failed."""
        record = self.records.get(message.node)
        if record is None or message.incarnation < record.incarnation:
            return
        if record is self.local:
            if not self.leaving:
                self._refute(message.incarnation)
            return
        self.suspicions.pop(message.node, None)
        left = message.node == message.source
        if not record.reachable:
            if left and record.state == MemberState.DEAD:  # its leave message came late: it will not return
                record.incarnation = message.incarnation
                self._set_state(record, MemberState.LEFT, now)
                self._broadcast(message.node, wire.encode(message))
            return
        self._broadcast(message.node, wire.encode(message))
        record.incarnation = message.incarnation
        self._set_state(record, MemberState.LEFT if left else MemberState.DEAD, now)
        self._adjust_live_count(-1)
        self._outbox.effects.append(MemberChanged(record.snapshot(), MemberEvent.LEFT if left else MemberEvent.FAILED))

    def expel(self, name: str, now: float) -> None:
        """Mark a member as having left, without its consent. From now on, `NodeSettings.admits` must reject it."""
        if (record := self.records.get(name)) is not None and record is not self.local:
            self.dead(Dead(record.incarnation, name, name), now)

    def forget(self, name: str) -> None:
        """Drop a member that is gone. Unlike `expel`, this tells no peer, which may still reach it."""
        if (record := self.records.get(name)) is not None and not record.reachable and record is not self.local:
            self.order.remove(record)
            del self.records[name]
            self.revision += 1

    def merge(self, members: Iterable[MemberEntry], now: float, *, urgent: bool = False) -> None:
        """Merge a peer's member list. Its dead members only become suspects here, because they may have recovered."""
        for entry in members:
            message = entry.alive
            if message.node == self.local.name:
                is_current = self.local.endpoint == (message.address, message.port) or entry.state == MemberState.LEFT
                self.stale_address = None if is_current else (message.raw_address, message.port)
            if entry.state == MemberState.ALIVE:
                self.alive(message, now, urgent=urgent)
            elif entry.state == MemberState.LEFT:
                if message.node not in self.records and len(self.departed) < _MAX_DEPARTED:
                    self.departed.add(message.node)
                self.dead(Dead(message.incarnation, message.node, message.node), now)
            else:
                self.suspect(Suspect(message.incarnation, message.node, self.local.name), now)

    def push_pull(self, user: bytes, join: bool) -> PushPull:
        """Return a push/pull message with the full member list and the application's state, `user`."""
        return PushPull(self.entries(self.records), user, join)

    def entries(self, names: Iterable[str]) -> tuple[MemberEntry, ...]:
        """Return the entries of the named members, skipping unknown names."""
        records = (self.records[name] for name in names if name in self.records)
        return tuple(MemberEntry(self.describe(record), record.state) for record in records)

    def check_versions(self, members: Iterable[MemberEntry]) -> None:
        """Raise Rejected unless each live member's protocol versions are compatible with ours (memberlist's rule)."""
        ours = self.local.versions
        for entry in members:
            theirs = entry.alive.versions
            if entry.state <= MemberState.SUSPECT and not (_supports(ours, theirs) and _supports(theirs, ours)):
                text = f"{entry.alive.node} speaks versions {list(theirs)} of the protocol, this one {list(ours)}"
                raise Rejected("incompatible", text)

    def leave(self, now: float) -> None:
        self.leaving = True
        if self.local.state != MemberState.LEFT:
            self._set_state(self.local, MemberState.LEFT, now)
            leave_message = Dead(self.local.incarnation, self.local.name, self.local.name)
            self._broadcast(self.local.name, wire.encode(leave_message), urgent=True)

    def leave_old_address(self, advertise: Address, *, alive: bool) -> None:
        """Switch to a new address, and announce a leave from the old one. The caller must then call `change_self`.

        With `alive`, announce instead that we are alive at the old address. That must come first, because peers ignore
        the leave of a member that they consider dead.
        """
        local = self.local
        raw, port = self.stale_address or (local.raw_address, local.port)
        local.raw_address, local.address, local.port = pack_address(advertise[0]), *advertise
        self.revision += 1
        announcement: Message = Dead(local.incarnation, local.name, local.name)
        if alive:
            local.incarnation += 1
            announcement = Alive(local.incarnation, local.name, raw, port, local.meta, local.versions)
        for record in self.others():
            self._outbox.post_together([wire.encode(announcement)], record.endpoint, record.versions)

    def change_self(self, advertise: Address, meta: bytes) -> None:
        """Broadcast this member's new address or metadata."""
        local = self.local
        local.raw_address, local.address, local.port = pack_address(advertise[0]), *advertise
        local.meta = meta
        self._announce(local.incarnation + 1)

    def forget_old(self, now: float) -> None:
        """Drop the members that have long been gone, and shuffle the others for a new probe round."""
        keep = []
        for record in self.order:
            if record.reachable or now - record.since <= self._timings.forget_dead:
                keep.append(record)
            else:
                del self.records[record.name]
                self.revision += 1
        self._rng.shuffle(keep)
        self.order = keep

    @staticmethod
    def describe(record: MemberRecord) -> Alive:
        return Alive(record.incarnation, record.name, record.raw_address, record.port, record.meta, record.versions)

    def _alive_self(self, message: Alive, now: float) -> None:
        """Handle an Alive message about this member, and refute it if it is wrong."""
        local = self.local
        if self.leaving or message.incarnation < local.incarnation:
            return
        elsewhere = local.endpoint != (message.address, message.port)
        if message.incarnation == local.incarnation:
            if not elsewhere and (message.meta, message.versions) == (local.meta, local.versions):
                return
        elif elsewhere:
            # After a restart or a move, this is our own old address and comes only once. If it recurs, another member
            # uses our name. Both then contend for the name, at a limited rate.
            if now - self._address_refuted_at < self._timings.probe_interval:
                self._count("gossip_conflict", 1)
                return
            self._address_refuted_at = now
        self._refute(message.incarnation)

    def _refute(self, accused_incarnation: int) -> None:
        self._count("gossip_refuted", 1)
        self._health.change(1)
        self._announce(max(self.local.incarnation, accused_incarnation) + 1)

    def _announce(self, incarnation: int) -> None:
        self.local.incarnation = incarnation
        self._broadcast(self.local.name, wire.encode(self.describe(self.local)), urgent=True)

    def _broadcast(self, name: str, message: bytes, urgent: bool = False) -> None:
        self.revision += 1  # every change of a member's state is broadcast
        if dropped := self._outbox.broadcasts.add(message, "member " + name):
            self._count("gossip_full", dropped)
        self.urgent = self.urgent or urgent

    def _add_record(self, message: Alive, address: str, now: float) -> MemberRecord | None:
        if len(self.records) >= self._settings.limits.members and not self._evict_oldest():
            self._count("gossip_full", 1)
            return None
        record = MemberRecord(
            message.node, message.raw_address, address, message.port, b"", message.versions, 0, MemberState.DEAD, now
        )
        self.records[message.node] = record
        self.departed.discard(message.node)
        self.order.append(record)
        index = self._rng.randrange(len(self.order))
        self.order[index], self.order[-1] = self.order[-1], self.order[index]
        return record

    def _evict_oldest(self) -> bool:
        """Drop the member that has been gone the longest. Return False if all are live."""
        gone = [record for record in self.order if not record.reachable]
        if not gone:
            return False
        self.forget(min(gone, key=lambda record: record.since).name)
        return True

    def _may_reclaim(self, record: MemberRecord, now: float) -> bool:
        """Return whether a member at another address may take this name without a higher incarnation."""
        if record.state == MemberState.LEFT:
            return True
        wait = self._timings.reclaim_dead
        return record.state == MemberState.DEAD and wait > 0 and now - record.since > wait

    def _set_state(self, record: MemberRecord, state: MemberState, now: float) -> None:
        if record.state != state:
            record.state = state
            record.since = now

    def _adjust_live_count(self, delta: int) -> None:
        self.live += delta
        self._outbox.members = self.live


def _supports(ours: bytes, theirs: bytes) -> bool:
    """Return whether `ours` supports what `theirs` uses. Each is (min, max, current) for protocol and delegate."""
    return ours[0] <= theirs[2] <= ours[1] and ours[3] <= theirs[5] <= ours[4]
