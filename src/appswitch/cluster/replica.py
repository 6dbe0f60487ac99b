"""Replicates each host's rows to all others: decides what to apply, rebroadcast or fetch. No I/O, no clock.

A host is the only author of its rows, and versions them as (epoch, seq). `epoch` grows at each start of its router, and
begins without rows; `seq` grows with each change. A change is applied if it is the next in order. An early one is
buffered while the gap is fetched (repair.py), and a duplicate is ignored. New changes are rebroadcast.

Each state of a host has a unique version from its author, so merging takes the later one, in any order and any number
of times. In a secure cluster, each change and state carries the author's signature of all its rows at that version.

For example, all hosts have the rows of host A at the version (e, 7). Programs on A then open two ports.

1. A's `change` numbers the two new rows (e, 8) and (e, 9), and returns a broadcast for each.
2. Host C receives both in order. `on_broadcast` applies each, and passes it on.
3. Host B receives only (e, 9). That is not the next change, so B buffers it in `waiting`, and passes it on. B's version
   of A is still (e, 7), but (e, 9) is `announced`, so A is among the hosts that are `behind`.
4. If (e, 8) arrives now, as from C, B applies it and then the buffered change (`_catch_up`). Nothing is fetched.
5. Otherwise, B's `Repair` asks A within 0.2 seconds for its rows after (e, 7). If that does not help, it asks a random
   member, which may have them too.
6. The answer (`part`) has all of A's rows at (e, 9). B's `merge` replaces its copy, drops the buffered change, and
   returns the two rows that differ, for the table.

Had B missed both broadcasts, it would have seen no gap. Its `checksum` would then differ from those of its peers, and
gossip would notice that in the acks of its probes (gossip/checksums.py).

Keys and values are opaque bytes here. rows.py gives them meaning, and wire.py encodes the messages.
"""

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

from appswitch.cluster import wire
from appswitch.cluster.gossip import checksums
from appswitch.cluster.wire import CHANGE, HEAD, MalformedUpdate, Part, Rows, pack, pack_version

#: The maximum bytes of a change that is broadcast in a gossip datagram.
MAX_CHANGE_SIZE = 1024
#: The maximum datagrams for one set of changes. For a larger set, only its version is broadcast, and peers fetch it.
MAX_DATAGRAMS = 16
#: Limits on known hosts, and on buffered early changes for one host and in total. Further changes are fetched.
MAX_HOSTS, MAX_WAITING, MAX_WAITING_TOTAL = 16384, 1024, 8192
#: Limits on the rows of all hosts together, and on the bytes of their keys and values. Any excess is refused.
MAX_ROWS, MAX_BYTES = 1 << 18, 256 << 20
#: The bytes of rows in one response to a fetch. A host that has more is sent alone.
MAX_FETCH_SIZE = 8 << 20
#: How many recent broadcasts are kept, for peers whose checksum shows that they have missed one. The periodic
#: comparison repairs the loss of an older one.
MAX_RECENT = 256
#: The key under which a signature travels with the rows. It is not one of them.
SIGNATURE = b"!"
#: How far an epoch's start count may exceed `Replica.starts` for this host to still supersede it.
_UNCOUNTED_STARTS = 1 << 20
_RANDOM_BITS = 32  # an epoch is the count of starts, followed by this many random bits
_RANDOM_MASK = (1 << _RANDOM_BITS) - 1

Changes = Mapping[bytes, bytes | None]
"""New values by key. None deletes the row."""


class Signatures(Protocol):
    """Signs this host's rows and verifies those of other hosts, in a secure cluster."""

    def sign(self, version: tuple[int, int], rows: Mapping[bytes, bytes]) -> bytes: ...

    def verify(self, host: str, version: tuple[int, int], rows: Mapping[bytes, bytes], signature: bytes) -> bool: ...


def first_epoch(before: int, random_bits: int) -> int:
    """Return an epoch larger than `before`. `random_bits` distinguishes two starts that both lost their history."""
    return ((before >> _RANDOM_BITS) + 1) << _RANDOM_BITS | random_bits & _RANDOM_MASK


@dataclass(slots=True)
class Effects:
    """The results of an event: row changes of live hosts to write to the table, by host, and messages to broadcast."""

    rows: dict[str, dict[bytes, bytes | None]] = field(default_factory=dict)
    broadcasts: list[bytes] = field(default_factory=list)

    def add_rows(self, host: str, changes: Changes) -> None:
        if changes:
            self.rows.setdefault(host, {}).update(changes)


@dataclass(slots=True)
class _HostState:
    """What is known of one host. `size` is the bytes of its rows, and `waiting` has this epoch's early changes by seq.

    `announced` is the latest version that any peer has reported. `needs_check` is set when a message of an earlier
    epoch arrives, because the host may have restarted without knowing its previous epoch. `counted` is the version
    that the replica's checksum includes, and `when_gone` is the version at which the host last left or failed.
    """

    epoch: int = 0  # 0 until its rows have been received
    seq: int = 0
    rows: Rows = field(default_factory=dict)
    size: int = 0
    alive: bool = False
    waiting: dict[int, Part] = field(default_factory=dict)
    announced: tuple[int, int] = (0, 0)
    needs_check: bool = False
    signature: bytes = b""
    counted: tuple[int, int] = (0, 0)
    when_gone: tuple[int, int] = (0, 0)

    @property
    def version(self) -> tuple[int, int]:
        return self.epoch, self.seq

    @property
    def latest(self) -> tuple[int, int]:
        """The latest version that is known to exist."""
        return max(self.announced, self.version)


class Replica:
    """The rows of all hosts, as known to the host `me`."""

    def __init__(self, me: str, epoch: int) -> None:
        self._me = me
        self._states: dict[str, _HostState] = {me: _HostState(epoch, alive=True, announced=(epoch, 0))}
        self._behind: dict[str, None] = {}  # an ordered set; cached because it is read after each message
        self._waiting = 0  # the buffered early changes of all hosts
        self._rows = self._bytes = 0  # totals of all hosts
        #: In a secure cluster, this must be set before the first change.
        self.signatures: Signatures | None = None
        #: A counter of this host's starts, if it keeps one. It bounds the epochs that this host will supersede, because
        #: any peer can claim one, and an epoch that is too high to supersede would freeze the host's rows.
        self.starts = 1 << 29
        #: The checksum of `versions`; see gossip/checksums.py.
        self.checksum = 0
        self._recent: dict[int, bytes] = {}  # broadcasts by the difference that they made to it, oldest first
        self._update_checksum(me, self._states[me])

    @property
    def epoch(self) -> int:
        """This host's current epoch. The caller must save it for the next start."""
        return self._states[self._me].epoch

    def rows(self, host: str) -> Rows:
        """Return a host's rows, or none if it is not live."""
        state = self._states.get(host)
        return dict(state.rows) if state is not None and state.alive else {}

    def last_rows(self, host: str) -> Mapping[bytes, bytes]:
        """Return the last known rows of a host, whether it is live or not."""
        return self._states[host].rows if host in self._states else {}

    def known(self, host: str) -> bool:
        """Return whether a host is live and its rows have been received."""
        state = self._states.get(host)
        return state is not None and state.alive and state.epoch != 0

    def version(self, host: str) -> tuple[int, int]:
        """Return the (epoch, seq) of a host's rows here, or (0, 0) if none are known."""
        state = self._states.get(host)
        return (0, 0) if state is None else state.version

    def has_sent_rows(self, host: str) -> bool:
        """Return whether rows of a host have arrived since it last left or failed, or at all if it never did."""
        state = self._states.get(host)
        return state is not None and state.version != state.when_gone

    def packed_version(self, host: str) -> bytes:
        return pack_version(*self.version(host))

    def behind(self) -> list[str]:
        """Return the live hosts whose rows must be fetched, because of a gap here or a forgotten epoch there."""
        return list(self._behind)

    def recent_update(self, difference: int) -> bytes | None:
        """Return the recent broadcast that changed the checksum by this difference, if there is one."""
        return self._recent.get(difference)

    # This host's changes

    def change(self, changes: Changes) -> Effects:
        """Apply changes to this host's rows, skipping values that are unchanged, and return the broadcasts."""
        state, effects = self._states[self._me], Effects()
        changed = [(key, value) for key, value in changes.items() if state.rows.get(key) != value]
        parts = list(_split(changed))
        if len(parts) > MAX_DATAGRAMS:
            parts = [changed]
        for part in parts:
            self._apply(state, part)
            state.seq += 1
            self._sign(state)
            if _encoded_size(part) <= MAX_CHANGE_SIZE:
                effects.broadcasts.append(pack([CHANGE, self._me, *state.version, _with_signature(part, state)]))
            else:
                effects.broadcasts.append(self.head())
            before = self.checksum
            self._update_checksum(self._me, state)
            self._remember(effects.broadcasts[-1], before)
        state.announced = state.version
        return effects

    def _sign(self, state: _HostState) -> None:
        if self.signatures is not None:
            state.signature = self.signatures.sign(state.version, state.rows)

    def _signature_of(self, host: str, version: tuple[int, int], before: Rows, changes: Changes) -> bytes | None:
        """Return the signature among the changes, or None if it is not valid for the resulting rows."""
        if self.signatures is None:
            return b""
        rows = {key: value for key, value in {**before, **changes}.items() if value is not None}
        signature = rows.pop(SIGNATURE, b"")
        return signature if self.signatures.verify(host, version, rows, signature) else None

    def head(self) -> bytes:
        """Return a message that announces this host's current version, so that peers can detect a gap."""
        state = self._states[self._me]
        return pack([HEAD, self._me, state.epoch, state.seq])

    # Input from peers

    def on_broadcast(self, payload: bytes) -> Effects:
        """Handle a broadcast. Raises MalformedUpdate if it is invalid."""
        kind, host, epoch, seq, part = wire.read_message(payload)
        added = {key: value for key, value in part if value is not None}
        self._check_capacity(len(added), _total_bytes(added))
        effects = Effects()
        state = self._state(host)
        if host == self._me:
            self._supersede(epoch, seq, effects)
            return effects
        if (epoch, seq) <= state.version:
            state.needs_check = state.needs_check or epoch < state.epoch
            self._on_state_change(host, state)
            return effects
        is_next = kind == CHANGE and seq == state.seq + 1 and state.epoch in (0, epoch)
        signature = self._signature_of(host, (epoch, seq), state.rows, dict(part)) if is_next else b""
        if signature is None:
            return effects
        before = self.checksum
        is_new = (epoch, seq) > state.announced
        state.announced = max(state.announced, (epoch, seq))
        if kind == CHANGE and not state.epoch and seq == 1:
            state.epoch = epoch  # the first change of a new host, so nothing is missing
        if is_next:
            self._advance(host, state, part, signature, effects)
            self._catch_up(host, state, effects)
            is_new = True
        elif kind == CHANGE and epoch == state.epoch and seq not in state.waiting and self._may_wait(state):
            state.waiting[seq] = part
            self._waiting += 1
            is_new = True
        self._on_state_change(host, state)
        if is_new:
            effects.broadcasts.append(payload)
            self._remember(payload, before)
        return effects

    def states(self) -> bytes:
        """Return the state for a push/pull: the rows of live hosts, and the latest reported version of the others."""
        entries: list[list[Any]] = []
        for host, state in self._states.items():
            if state.epoch and state.alive:
                entries.append(_entry(host, state))
            # The host itself needs this too, because it may have forgotten its previous epoch.
            if state.latest > (state.version if state.alive else (0, 0)):
                entries.append([host, *state.latest, None])
        return pack(entries)

    def versions(self) -> dict[str, bytes]:
        """Return the latest reported version of each live host, for comparison with a peer."""
        live = {host: state.latest for host, state in self._states.items() if state.alive}
        return {host: pack_version(*version) for host, version in live.items() if version > (0, 0)}

    def on_peer_versions(self, versions: Mapping[str, bytes]) -> Effects:
        """Note the versions that a peer has. Raises MalformedUpdate if they are invalid."""
        effects = Effects()
        parsed = {host: wire.read_version(host, packed) for host, packed in versions.items()}
        for host, version in parsed.items():
            if host == self._me:
                self._supersede(*version, effects)
            elif version > self.version(host):
                state = self._state(host)
                state.announced = max(state.announced, version)
                self._on_state_change(host, state)
        return effects

    def part(self, wanted: Mapping[str, bytes]) -> bytes:
        """Answer a fetch, for `merge`: each host's rows if they are newer and fit, else only its version."""
        entries: list[list[Any]] = []
        space = MAX_FETCH_SIZE
        for host, packed_version in wanted.items():
            state = self._states.get(host)
            if state is None or not (state.epoch and state.alive):
                continue
            if pack_version(*state.version) <= packed_version or (state.size > space and space < MAX_FETCH_SIZE):
                entries.append([host, *state.version, None])
            else:
                entries.append(_entry(host, state))
                space -= state.size
        return pack(entries)

    def merge(self, states: bytes) -> Effects:
        """Merge the host states that a peer sent. Raises MalformedUpdate, and changes nothing, if they are invalid."""
        effects = Effects()
        received = wire.read_states(states, MAX_HOSTS, MAX_ROWS)
        replaced = [
            (self._states.get(host, _HostState()), rows)
            for host, epoch, seq, rows in received
            if rows is not None and (epoch, seq) > self.version(host)
        ]
        self._check_capacity(
            sum(len(rows) - len(state.rows) for state, rows in replaced),
            sum(_total_bytes(rows) - state.size for state, rows in replaced),
        )
        for host, epoch, seq, rows in received:
            state = self._state(host)
            if host == self._me:
                self._supersede(epoch, seq, effects)
                continue
            if epoch >= state.epoch:
                state.needs_check = False
            if (epoch, seq) > state.version:
                state.announced = max(state.announced, (epoch, seq))
                if rows is not None and (signature := self._signature_of(host, (epoch, seq), {}, rows)) is not None:
                    rows.pop(SIGNATURE, None)
                    state.signature = signature
                    self._replace(host, state, (epoch, seq), rows, effects)
            self._on_state_change(host, state)
        return effects

    def alive(self, host: str) -> Effects:
        """Mark a host as live, which makes its known rows valid."""
        state, effects = self._state(host), Effects()
        if not state.alive:
            state.alive = True
            self._on_state_change(host, state)
            effects.add_rows(host, state.rows)
        return effects

    def gone(self, host: str) -> Effects:
        """Withdraw the rows of a host that has left or failed. They are remembered in case it returns."""
        state, effects = self._state(host), Effects()
        if state.alive and host != self._me:
            state.alive, state.when_gone = False, state.version
            self._on_state_change(host, state)
            effects.add_rows(host, dict.fromkeys(state.rows))
        return effects

    def forget_all_but(self, hosts: Container[str]) -> None:
        for host in [host for host in self._states if host not in hosts]:
            self.forget(host)

    def forget(self, host: str) -> None:
        if host != self._me and (state := self._states.pop(host, None)) is not None:
            self._waiting -= len(state.waiting)
            self._rows -= len(state.rows)
            self._bytes -= state.size
            state.alive = False
            self._on_state_change(host, state)

    def _state(self, host: str) -> _HostState:
        if (state := self._states.get(host)) is None:
            if len(self._states) >= MAX_HOSTS:
                raise MalformedUpdate(f"more than {MAX_HOSTS} hosts")
            state = self._states[host] = _HostState()
        return state

    def _may_wait(self, state: _HostState) -> bool:
        return len(state.waiting) < MAX_WAITING and self._waiting < MAX_WAITING_TOTAL

    def _check_capacity(self, rows: int, size: int) -> None:
        """Raise MalformedUpdate if this many more rows or bytes would exceed the limits."""
        if self._rows + rows > MAX_ROWS or self._bytes + size > MAX_BYTES:
            raise MalformedUpdate(f"more than {MAX_ROWS} rows, or {MAX_BYTES} bytes of them")

    def _apply(self, state: _HostState, part: Iterable[tuple[bytes, bytes | None]]) -> None:
        rows, size = len(state.rows), state.size
        for key, value in part:
            if (old := state.rows.pop(key, None)) is not None:
                state.size -= len(key) + len(old)
            if value is not None:
                state.rows[key] = value
                state.size += len(key) + len(value)
        self._rows += len(state.rows) - rows
        self._bytes += state.size - size

    def _supersede(self, epoch: int, seq: int, effects: Effects) -> None:
        """If a peer has a later version of our own rows, it is from an earlier start: move to a higher epoch."""
        state = self._states[self._me]
        if (epoch, seq) > state.version and epoch >> _RANDOM_BITS <= self.starts + _UNCOUNTED_STARTS:
            state.epoch, state.seq = first_epoch(epoch, state.epoch), 1
            state.announced = state.version
            self._sign(state)
            self._update_checksum(self._me, state)
            effects.broadcasts.append(self.head())

    def _update_checksum(self, host: str, state: _HostState) -> None:
        version = state.latest if state.alive else (0, 0)
        if version != state.counted:
            self.checksum ^= _checksum_of(host, state.counted) ^ _checksum_of(host, version)
            state.counted = version

    def _remember(self, broadcast: bytes, checksum_before: int) -> None:
        if difference := self.checksum ^ checksum_before:
            self._recent[difference] = broadcast
            if len(self._recent) > MAX_RECENT:
                del self._recent[next(iter(self._recent))]

    def _on_state_change(self, host: str, state: _HostState) -> None:
        """Update the checksum and the hosts that are behind, after another host's versions or liveness changed."""
        self._update_checksum(host, state)
        if state.alive and (state.needs_check or state.announced > state.version):
            self._behind[host] = None
        else:
            self._behind.pop(host, None)

    def _replace(self, host: str, state: _HostState, version: tuple[int, int], rows: Rows, effects: Effects) -> None:
        """Replace all of a host's rows with a later state."""
        if state.alive:
            gone = dict.fromkeys(key for key in state.rows if key not in rows)
            effects.add_rows(host, gone | {k: v for k, v in rows.items() if state.rows.get(k) != v})
        if version[0] != state.epoch:
            self._waiting -= len(state.waiting)
            state.waiting.clear()
        self._rows += len(rows) - len(state.rows)
        self._bytes += (size := _total_bytes(rows)) - state.size
        state.epoch, state.seq, state.rows, state.size = *version, rows, size
        self._catch_up(host, state, effects)

    def _advance(self, host: str, state: _HostState, part: Part, signature: bytes, effects: Effects) -> None:
        part = [(key, value) for key, value in part if key != SIGNATURE]
        self._apply(state, part)
        state.seq, state.signature = state.seq + 1, signature
        if state.alive:
            effects.add_rows(host, dict(part))

    def _catch_up(self, host: str, state: _HostState, effects: Effects) -> None:
        """Apply the buffered changes that are now next in order."""
        while (part := state.waiting.pop(state.seq + 1, None)) is not None:
            self._waiting -= 1
            signature = self._signature_of(host, (state.epoch, state.seq + 1), state.rows, dict(part))
            if signature is not None:
                self._advance(host, state, part, signature, effects)
        for seq in [seq for seq in state.waiting if seq <= state.seq]:
            self._waiting -= 1
            del state.waiting[seq]


def _checksum_of(host: str, version: tuple[int, int]) -> int:
    return checksums.of_part(host, pack_version(*version)) if version > (0, 0) else 0


def _entry(host: str, state: _HostState) -> list[Any]:
    return [host, state.epoch, state.seq, _with_signature(state.rows.items(), state)]


def _with_signature(items: Iterable[tuple[bytes, bytes | None]], state: _HostState) -> list[list[bytes | None]]:
    pairs = [[key, value] for key, value in items]
    return [*pairs, [SIGNATURE, state.signature]] if state.signature else pairs


def _total_bytes(rows: Rows) -> int:
    return sum(map(len, rows)) + sum(map(len, rows.values()))


def _split(items: Part) -> Iterable[Part]:
    """Split changes into parts that each fit into a datagram, where possible."""
    part: Part = []
    size = 0
    for item in items:
        item_size = _encoded_size([item])
        if part and size + item_size > MAX_CHANGE_SIZE:
            yield part
            part, size = [], 0
        part.append(item)
        size += item_size
    if part:
        yield part


def _encoded_size(part: Iterable[tuple[bytes, bytes | None]]) -> int:
    """Estimate the encoded size of changes, allowing 8 bytes of framing for each."""
    return sum(len(key) + len(value or b"") + 8 for key, value in part)
