"""Replicas of all hosts' rows: whatever the network does, a sync makes them equal, and only authors change rows."""

import copy
import functools
import operator
import tracemalloc

import msgpack
import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule, run_state_machine_as_test

from appswitch.cluster import replica, wire
from appswitch.cluster.gossip import checksums
from appswitch.cluster.gossip.settings import GossipLimits
from appswitch.cluster.replica import Effects, MalformedUpdate, Replica, first_epoch

pytestmark = pytest.mark.slow

HOSTS = ("a", "b", "c")
KEYS = st.sampled_from([b"k1", b"k2", b"k3"])
VALUES = st.none() | st.sampled_from([b"1", b"2", b"x" * 2000])
CHANGES = st.dictionaries(KEYS, VALUES, min_size=1, max_size=3)


class Host:
    """A router: its replica, and the table that it keeps by the effects."""

    def __init__(self, name: str, kind: type[Replica], epoch: int, live: set[str]) -> None:
        self.name, self.replica = name, kind(name, epoch)
        self.table: dict[str, dict[bytes, bytes]] = {}
        for other in live:
            self.replica.alive(other)

    def take(self, effects: Effects) -> list[bytes]:
        for host, rows in effects.rows.items():
            assert host != self.name
            table = self.table.setdefault(host, {})
            for key, value in rows.items():
                if value is None:
                    table.pop(key, None)
                else:
                    table[key] = value
        return effects.broadcasts


class Network(RuleBasedStateMachine):
    """Messages may be lost, doubled, late and in any order: what was sent stays to be delivered at any time."""

    kind = Replica

    def __init__(self) -> None:
        super().__init__()
        self.starts = 0
        self.truth: dict[str, dict[bytes, bytes]] = {name: {} for name in HOSTS}
        self.hosts = {name: self.start(name, 0) for name in HOSTS}
        self.sent: list[bytes] = []

    def start(self, name: str, before: int) -> Host:
        self.starts += 1
        # Falling, so that later starts that do not know of earlier ones have smaller epochs: the harder case.
        return Host(name, self.kind, first_epoch(before, 1000 - self.starts), set(HOSTS) - {name})

    @rule(name=st.sampled_from(HOSTS), changes=CHANGES)
    def change(self, name: str, changes: dict[bytes, bytes | None]) -> None:
        for key, value in changes.items():
            if value is None:
                self.truth[name].pop(key, None)
            else:
                self.truth[name][key] = value
        self.sent += self.hosts[name].take(self.hosts[name].replica.change(changes))

    @rule(data=st.data(), name=st.sampled_from(HOSTS))
    def deliver(self, data: st.DataObject, name: str) -> None:
        if self.sent:
            number = data.draw(st.integers(0, len(self.sent) - 1))
            self.sent += self.hosts[name].take(self.hosts[name].replica.on_broadcast(self.sent[number]))

    @rule(one=st.sampled_from(HOSTS), other=st.sampled_from(HOSTS))
    def sync(self, one: str, other: str) -> None:
        if one == other:
            return
        first, second = self.hosts[one], self.hosts[other]
        asked, answered = first.replica.states(), second.replica.states()
        self.sent += second.take(second.replica.merge(asked))
        self.sent += first.take(first.replica.merge(answered))

    @rule(one=st.sampled_from(HOSTS), other=st.sampled_from(HOSTS))
    def compare(self, one: str, other: str) -> None:
        """As the gossip's exchange does: what differs is told both ways."""
        if one == other:
            return
        first, second = self.hosts[one], self.hosts[other]
        ours, theirs = first.replica.versions(), second.replica.versions()
        differing = {host for host in ours | theirs if ours.get(host) != theirs.get(host)}
        self.sent += first.take(first.replica.on_peer_versions({h: v for h, v in theirs.items() if h in differing}))
        self.sent += second.take(second.replica.on_peer_versions({h: v for h, v in ours.items() if h in differing}))

    @rule(one=st.sampled_from(HOSTS), other=st.sampled_from(HOSTS))
    def fetch(self, one: str, other: str) -> None:
        """What one knows to be missing, from another."""
        if one == other:
            return
        first, second = self.hosts[one], self.hosts[other]
        wanted = {host: first.replica.packed_version(host) for host in first.replica.behind()}
        part = second.replica.part(wanted)
        self.sent += second.take(second.replica.on_peer_versions(wanted))
        self.sent += first.take(first.replica.merge(part))

    @rule(at=st.sampled_from(HOSTS), other=st.sampled_from(HOSTS), there=st.booleans())
    def membership(self, at: str, other: str, there: bool) -> None:
        host = self.hosts[at]
        if other != at:
            host.take(host.replica.alive(other) if there else host.replica.gone(other))

    @rule(name=st.sampled_from(HOSTS), remembers=st.booleans())
    def restart(self, name: str, remembers: bool) -> None:
        self.hosts[name] = host = self.start(name, self.hosts[name].replica.epoch if remembers else 0)
        self.sent += host.take(host.replica.change(self.truth[name]))

    @invariant()
    def only_authors_change_their_rows(self) -> None:
        for name, host in self.hosts.items():
            assert host.replica.rows(name) == self.truth[name]

    @invariant()
    def tables_follow_the_replicas(self) -> None:
        for name, host in self.hosts.items():
            for other in set(HOSTS) - {name}:
                assert host.table.get(other, {}) == host.replica.rows(other)

    @invariant()
    def checksums_follow_the_versions(self) -> None:
        for host in self.hosts.values():
            parts = (checksums.of_part(*item) for item in host.replica.versions().items())
            assert host.replica.checksum == functools.reduce(operator.xor, parts)

    def teardown(self) -> None:
        for host in self.hosts.values():
            for other in HOSTS:
                host.take(host.replica.alive(other))
        for _ in range(3):  # what one finds out may take another to tell
            for one in HOSTS:
                for other in HOSTS:
                    self.compare(one, other)
            for one in HOSTS:
                for other in HOSTS:
                    self.fetch(one, other)
        for host in self.hosts.values():
            assert host.replica.behind() == []
            for name in HOSTS:
                assert host.replica.rows(name) == self.truth[name]


class TestConvergence(Network.TestCase):
    settings = settings(max_examples=400, stateful_step_count=40, deadline=None)


class Careless(Replica):
    """Applies changes as they come: what the numbers are for."""

    def on_broadcast(self, payload: bytes) -> Effects:
        kind, host, epoch, seq, part = wire.read_message(payload)
        effects = Effects()
        state = self._state(host)
        if host != self._me and kind == wire.CHANGE and (epoch, seq) > state.version:
            self._apply(state, part)
            state.epoch, state.seq = epoch, seq
            if state.alive:
                effects.add_rows(host, dict(part))
        return effects


class Impostor(Replica):
    """Believes what others say of its own rows."""

    def merge(self, states: bytes) -> Effects:
        for host, epoch, seq, rows in wire.read_states(states, replica.MAX_HOSTS, replica.MAX_ROWS):
            state = self._state(host)
            if host == self._me and (epoch, seq) > state.version and rows is not None:
                state.rows = rows
        return super().merge(states)


@pytest.mark.extended
@pytest.mark.parametrize("kind", [Careless, Impostor])
def test_the_model_check_fails_for_broken_replicas(kind: type[Replica]) -> None:
    class Broken(Network):
        pass

    Broken.kind = kind
    tried = settings(
        max_examples=2000, stateful_step_count=30, deadline=None, derandomize=True, phases=[Phase.generate]
    )
    with pytest.raises(AssertionError):
        run_state_machine_as_test(Broken, settings=tried)


def test_a_msgpack_bomb_is_refused_before_it_expands() -> None:
    """20 MiB of msgpack stand for 1.5 GiB of objects."""
    many = 20 << 20
    bombs = [
        b"\xdd" + many.to_bytes(4, "big") + b"\x90" * many,
        b"\x91" * 100_000,
        b"\x91\x94\xa1a\x01\x01" + b"\xdd\xff\xff\xff\xff" + b"\x92\xc4\x01a\xc4\x00",
        b"\x91\x94" + b"\xdd\x00\x40\x00\x00" + b"\xc0" * (4 << 20),
        b"\xdf\xff\xff\xff\xff",
    ]
    ours = Replica("a", 1)
    tracemalloc.start()
    try:
        for bomb in bombs:
            with pytest.raises(replica.MalformedUpdate):
                ours.merge(bomb)
            with pytest.raises(replica.MalformedUpdate):
                ours.on_broadcast(bomb[: 1 << 16])
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 2 * many, "no more than the octets themselves, once more"
    assert not ours.behind()


def test_state_received_about_other_hosts_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica, "MAX_ROWS", 20)
    monkeypatch.setattr(replica, "MAX_BYTES", 2000)
    monkeypatch.setattr(replica, "MAX_WAITING_TOTAL", 5)
    ours = Replica("a", 1)

    def states(host: str, rows: int, size: int) -> bytes:
        return wire.pack([[host, 1, 1, [[b"%d" % row, bytes(size)] for row in range(rows)]]])

    ours.merge(states("b", 15, 1))
    for rows, size in ((6, 1), (1, 2000)):
        with pytest.raises(replica.MalformedUpdate, match="more than 20 rows, or 2000 bytes"):
            ours.merge(states("c", rows, size))
    ours.merge(states("c", 5, 1))
    with pytest.raises(replica.MalformedUpdate):
        ours.on_broadcast(wire.pack([1, "d", 1, 1, [[b"k", b"v"]]]))
    # What goes makes room, and what is told anew does not count twice.
    ours.on_broadcast(wire.pack([1, "c", 1, 2, [[b"0", None], [b"1", None]]]))
    ours.merge(wire.pack([["b", 1, 2, [[b"%d" % row, b""] for row in range(17)]]]))
    ours.merge(wire.pack([["e", 1, 1, []]]))
    for seq in range(5, 50):
        ours.on_broadcast(wire.pack([1, "e", 1, seq, []]))
    assert ours._waiting == 5
    assert sum(len(state.waiting) for state in ours._states.values()) == 5
    assert ours.on_broadcast(wire.pack([2, "f", 1, 1])).broadcasts
    with pytest.raises(replica.MalformedUpdate, match="more than 2048 bytes"):
        ours.on_broadcast(wire.pack([1, "e", 1, 60, [[b"k", bytes(2048)]]]))


STATES = st.lists(
    st.tuples(st.sampled_from(HOSTS[1:]), st.integers(1, 3), st.integers(0, 3), st.booleans()),
    max_size=8,
)


def made(states: list[tuple[str, int, int, bool]]) -> list[bytes]:
    """Each version of a host has rows of its own, as its author made them."""
    return [
        wire.pack([[host, epoch, seq, None if dead else [[b"k", f"{host}{epoch}{seq}".encode()]]]])
        for host, epoch, seq, dead in states
    ]


def merged(parts: list[bytes]) -> dict[str, object]:
    one = Replica("a", 1)
    for name in HOSTS:
        one.alive(name)
    for part in parts:
        one.merge(part)
    return {name: (one.rows(name), one.version(name), name in one.behind()) for name in HOSTS}


@given(STATES, st.randoms())
def test_merges_are_commutative_and_idempotent(states: list[tuple[str, int, int, bool]], random: object) -> None:
    parts = made(states)
    whole = merged(parts)
    again = [*parts, *parts]
    random.shuffle(again)  # type: ignore[attr-defined]
    assert merged(again) == whole


def test_out_of_order_changes_wait_for_their_predecessors() -> None:
    a, b = Replica("a", 5), Replica("b", 9)
    b.alive("a")
    b.merge(a.states())
    first, second, third = (a.change({b"k": value}).broadcasts[0] for value in (b"1", b"2", b"3"))
    for early in (third, second):
        effects = b.on_broadcast(early)
        assert effects.rows == {}
        assert effects.broadcasts == [early]
        assert b.behind() == ["a"]
    assert b.on_broadcast(first).rows == {"a": {b"k": b"3"}}
    assert b.behind() == []
    assert b.on_broadcast(second) == Effects()


def test_rows_stay_visible_while_their_author_restarts() -> None:
    a, b = Replica("a", first_epoch(0, 1)), Replica("b", 9)
    b.alive("a")
    a.change({b"k": b"1"})
    b.merge(a.states())
    again = Replica("a", first_epoch(a.epoch, 2))
    for news in again.change({b"k": b"1", b"l": b"2"}).broadcasts:
        assert b.on_broadcast(news).rows == {}
    assert b.behind() == ["a"]
    assert b.merge(again.states()).rows == {"a": {b"l": b"2"}}


def test_a_restart_without_a_saved_epoch_supersedes_the_old_state() -> None:
    old, new, b = Replica("a", first_epoch(7 << 32, 1)), Replica("a", first_epoch(0, 2)), Replica("b", 9)
    b.alive("a")
    old.change({b"old": b"1"})
    b.merge(old.states())
    for news in new.change({b"new": b"1"}).broadcasts:
        b.on_broadcast(news)
    assert b.behind() == ["a"]  # it doubts: the sync tells the new one
    told = new.merge(b.states()).broadcasts
    b.merge(new.states())
    assert b.rows("a") == new.rows("a") == {b"new": b"1"}
    for news in told:
        assert b.on_broadcast(news) == Effects()


def test_rows_too_large_for_datagrams_are_announced_and_come_by_sync() -> None:
    a, b = Replica("a", 5), Replica("b", 9)
    b.alive("a")
    b.merge(a.states())
    many = {b"%d" % number: bytes(200) for number in range(500)}
    for changes in ({b"big": bytes(5000)}, many):
        broadcasts = a.change(changes).broadcasts
        assert len(broadcasts) == 1
        assert len(broadcasts[0]) < 100
        assert b.on_broadcast(broadcasts[0]).broadcasts == broadcasts
        assert b.behind() == ["a"]
        b.merge(a.states())
        assert b.rows("a") == a.rows("a")
    few = a.change(dict.fromkeys(list(many)[:50], b"")).broadcasts
    assert all(len(broadcast) <= replica.MAX_CHANGE_SIZE + 200 for broadcast in few)


def test_rows_are_removed_and_restored_with_their_host() -> None:
    a, b, c = Replica("a", 5), Replica("b", 9), Replica("c", 1)
    b.alive("a")
    a.change({b"k": b"1"})
    b.merge(a.states())
    assert b.gone("a").rows == {"a": {b"k": None}}
    c.alive("a")
    c.merge(b.states())  # b thinks it dead: c learns how far it had got, and that it should ask
    assert c.rows("a") == {}
    assert c.behind() == ["a"]
    assert b.alive("a").rows == {"a": {b"k": b"1"}}
    b.forget_all_but({"b"})
    assert not b.known("a")
    assert b.version("a") == (0, 0)
    assert b.rows("b") == {}


def test_forgotten_state_frees_capacity(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, most in (("MAX_HOSTS", 3), ("MAX_WAITING_TOTAL", 2), ("MAX_ROWS", 3), ("MAX_BYTES", 10)):
        monkeypatch.setattr(replica, name, most)
    one = Replica("one", 1)
    for name in ("a", "b", "c"):
        author = Replica(name, 1)
        one.alive(name)
        author.change({b"k1": b"v", b"k2": b"v"})
        one.merge(author.states())
        assert len(one.rows(name)) == 2
        author.change({b"k1": b"w"})
        early = [author.change({b"k1": b"%d" % number}).broadcasts[0] for number in range(2)]
        for message in early:
            one.on_broadcast(message)
        assert sorted(one._states[name].waiting) == [3, 4], "both wait for the one that was lost"
        one.forget_all_but({"one"})


def test_a_host_larger_than_the_fetch_limit_is_sent_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica, "MAX_FETCH_SIZE", 100)
    ours, other = Replica("me", 1 << 32), Replica("other", 2 << 32)
    for name, size in (("small", 10), ("large", 500)):
        author = Replica(name, 3 << 32)
        author.change({b"k": bytes(size)})
        for one in (ours, other):
            one.alive(name)
        ours.merge(author.states())
    other.merge(ours.part({"small": bytes(16), "large": bytes(16)}))
    assert (len(other.rows("small")), other.behind()) == (1, ["large"])
    other.merge(ours.part({"large": other.packed_version("large")}))
    assert other.rows("large") == {b"k": bytes(500)}


JUNK = st.recursive(
    st.none() | st.integers(-5, 2**63) | st.text(max_size=3) | st.binary(max_size=3) | st.booleans(),
    lambda inner: st.lists(inner, max_size=5) | st.dictionaries(st.text(max_size=2), inner, max_size=2),
    max_leaves=20,
)


@given(JUNK | st.tuples(st.sampled_from([1, 2]), st.just("b"), JUNK, JUNK, JUNK).map(list), st.binary(max_size=40))
def test_malformed_updates_change_nothing(junk: object, raw: bytes) -> None:
    one = Replica("a", 1)
    author = Replica("b", 1)
    author.change({b"k": b"old"})
    one.alive("b")
    one.merge(author.states())
    assert one.rows("b") == {b"k": b"old"}
    author.change({b"k": b"new"})
    partly_valid = wire.pack([*msgpack.unpackb(author.states()), junk])
    for data in (raw, wire.pack(junk), partly_valid):
        for take in (one.on_broadcast, one.merge):
            before = copy.deepcopy(vars(one))
            try:
                take(data)
            except MalformedUpdate:
                assert vars(one) == before
    assert one.rows("a") == {}


def test_a_flood_of_hosts_or_early_changes_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica, "MAX_HOSTS", 10)
    monkeypatch.setattr(replica, "MAX_WAITING", 10)
    one, author = Replica("a", 1), Replica("b", 1)
    one.alive("b")
    one.merge(author.states())
    for number in range(30):
        message = author.change({b"k": b"%d" % number}).broadcasts[0]
        if number:
            one.on_broadcast(message)
    assert len(one._states["b"].waiting) == 10
    one.merge(author.states())
    assert one.rows("b") == author.rows("b")
    for number in range(8):
        one.on_broadcast(wire.pack([2, f"h{number}", 1, 1]))
    with pytest.raises(MalformedUpdate, match="more than 10 hosts"):
        one.on_broadcast(wire.pack([2, "one too many", 1, 1]))


def test_the_replica_holds_as_many_hosts_as_gossip_has_members() -> None:
    one = Replica("a", 1)
    for number in range(GossipLimits().members - 1):
        one.alive(f"h{number}")
    with pytest.raises(MalformedUpdate, match="more than"):
        one.on_broadcast(wire.pack([2, "one too many", 1, 1]))


def test_a_fetch_returns_only_newer_state_up_to_the_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    ours, other = Replica("me", 1 << 32), Replica("other", 2 << 32)
    monkeypatch.setattr(replica, "MAX_FETCH_SIZE", 100)
    for name in ("a", "b", "c"):
        author = Replica(name, 3 << 32)
        author.change({b"k": bytes(60)})
        for one in (ours, other):
            one.alive(name)
        ours.merge(author.states())
    known = ours.packed_version("c")
    wanted = {"nobody": bytes(16), "c": known, "a": bytes(16), "b": bytes(16)}
    part = ours.part(wanted)
    assert len(part) < 150
    other.merge(part)
    assert other.rows("a") == {b"k": bytes(60)}
    assert other.behind() == ["c", "b"], "c was said to be known, b did not fit"
    other.merge(ours.part({name: other.packed_version(name) for name in other.behind()}))
    assert other.behind() == ["b"], "whose turn is next"
    other.merge(ours.part({"b": other.packed_version("b")}))
    assert other.behind() == []


@pytest.mark.parametrize("version", [b"", bytes(15), bytes(17), bytes(8) + b"\1" * 8, b"\xff" * 16])
def test_invalid_versions_are_refused(version: bytes) -> None:
    ours = Replica("me", 1 << 32)
    with pytest.raises(MalformedUpdate):
        ours.on_peer_versions({"a": version})
    assert ours.behind() == []


def test_a_first_change_is_a_full_state_only_for_an_unknown_host() -> None:
    ours, again = Replica("me", 1 << 32), Replica("a", 5 << 32)
    ours.alive("a")
    ours.merge(Replica("a", 4 << 32).states())
    [told] = again.change({b"k": b"v"}).broadcasts
    ours.on_broadcast(told)
    assert ours.rows("a") == {}
    assert ours.behind() == ["a"]
