"""Promises that hold whatever happens, and that a run can be repeated exactly."""

import os
import random
import subprocess
import sys
from collections.abc import Callable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from appswitch.cluster.gossip import wire
from appswitch.cluster.gossip.core import Core
from appswitch.cluster.gossip.member import MemberState
from appswitch.cluster.gossip.settings import NodeSettings

from .simulator import PORT, Host, World
from .tables import Tables, equal, tables

pytestmark = pytest.mark.slow

SIZE = 8


class Storm:
    """Faults and changes, all drawn from the seed; then peace."""

    def __init__(self, seed: int) -> None:
        self.world = World(seed, traced=True)
        self.rng = random.Random(seed)
        self.rows: dict[str, dict[bytes, bytes]] = {}
        for number in range(SIZE):
            self.start(f"n{number}")
        hosts = list(self.world.hosts.values())
        for host in hosts[1:]:
            self.world.join(host, hosts[0])
        self.world.until(lambda: self.world.agree(hosts), "all to know all")

    @property
    def up(self) -> list[Host]:
        return [host for host in self.world.hosts.values() if host.up]

    def start(self, name: str) -> Host:
        """Its clock began whenever, and goes up to 5 % too fast or too slow."""
        offset, rate = self.rng.uniform(-900, 1e6), self.rng.uniform(0.95, 1.05)
        host = self.world.add(name, delegate=Tables, offset=offset, rate=rate)
        tables(host).change(self.rows.setdefault(name, {}))
        return host

    def change(self) -> None:
        host = self.rng.choice(self.up)
        key, value = b"k%d" % self.rng.randrange(4), self.rng.choice([None, b"1", b"2", bytes(2000)])
        tables(host).change({key: value})
        self.rows[host.name] = tables(host).replica.rows(host.name)

    def strike(self) -> None:
        world, rng = self.world, self.rng
        host = rng.choice(list(world.hosts.values()))
        addresses = [host.address for host in world.hosts.values()]
        side = set(rng.sample(addresses, rng.randrange(1, SIZE)))
        match rng.randrange(8):
            case 0 | 1 if host.up and len(self.up) > 3:
                world.stop(host.name)
            case 0 | 1 | 2 if not host.up:
                again = self.start(host.name)
                for other in rng.sample(self.up, min(3, len(self.up))):
                    world.join(again, other)
                tables(again).announce()
            case 3:
                world.pause(host, rng.uniform(0.1, 20))
            case 4:
                host.slow = rng.choice([0.0, 0.3, 3.0])
            case 5:
                world.network.cut = lambda source, to: (source in side) != (to in side)
            case 6:
                world.network.cut = lambda source, to: source in side and to not in side
            case _:
                world.network.cut = None
        world.network.loss = rng.choice([0.0, 0.1, 0.3])
        world.network.doubled, world.network.late = rng.choice([(0.0, 0.0), (0.2, 0.3)])

    def rage(self, blows: int) -> None:
        for _ in range(blows):
            self.strike()
            for _ in range(self.rng.randrange(4)):
                self.change()
                self.world.run(self.rng.uniform(0, 1))
            self.world.run(self.rng.uniform(0, 15))

    def calm(self) -> None:
        world = self.world
        world.network.cut, world.network.loss = None, 0.0
        for host in self.up:
            host.slow = 0.0
            others = [other for other in self.up if other is not host]
            if not any(other.name in host.alive() for other in others):
                world.join(host, self.rng.choice(others))  # as a router does that is alone
        world.until(lambda: world.agree(self.up) and equal(self.up), "all tables to be equal", 600, 0.5)
        for host in self.up:
            assert tables(host).replica.rows(host.name) == self.rows[host.name], "and right"


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(8))
def test_tables_converge_to_the_correct_state(seed: int) -> None:
    """Loss, doubling, reordering, partitions, pauses, slow members, other clocks, crashes and restarts."""
    storm = Storm(seed)
    storm.rage(12)
    storm.calm()


@pytest.mark.extended
@settings(max_examples=10, deadline=None, print_blob=True)
@given(st.integers(0, 1 << 30))
def test_tables_converge_to_the_correct_state_for_any_seed(seed: int) -> None:
    storm = Storm(seed)
    storm.rage(4)
    storm.calm()


def digest(seed: int) -> str:
    storm = Storm(seed)
    storm.rage(4)
    return storm.world.digest()


@pytest.mark.extended
def test_a_run_is_reproducible_for_any_hash_seed() -> None:
    found = set()
    for hashes in ("1", "2"):
        script = "from unit.gossip.test_gossip_properties import digest; print(digest(3))"
        ran = subprocess.run(
            [sys.executable, "-c", script],
            env=os.environ | {"PYTHONHASHSEED": hashes, "PYTHONPATH": os.pathsep.join(sys.path)},
            capture_output=True,
            text=True,
            timeout=300,
            check=True,
        )
        found.add(ran.stdout.strip())
    assert found == {digest(3)}
    assert digest(4) not in found


@pytest.mark.extended
def test_a_dependence_on_hash_order_would_be_detected() -> None:
    """Control: another order of what happens is another digest."""

    def told(order: list[str]) -> str:
        world = World(1, traced=True)
        hosts = {name: world.add(name) for name in "abc"}
        for name in order:
            world.join(hosts[name], hosts["a"])
        world.run(1)
        return world.digest()

    assert told(["b", "c"]) == told(["b", "c"]) != told(["c", "b"])


# Merges of what is known of members

KINDS: dict[MemberState, Callable[[int], wire.Message]] = {
    MemberState.ALIVE: lambda incarnation: alive(incarnation),
    MemberState.SUSPECT: lambda incarnation: wire.Suspect(incarnation, "m", "x"),
    MemberState.DEAD: lambda incarnation: wire.Dead(incarnation, "m", "x"),
}


def alive(incarnation: int) -> wire.Alive:
    return wire.Alive(incarnation, "m", bytes([10, 0, 0, 9]), PORT, b"", bytes([1, 5, 2, 1, 1, 1]))


def told(core: Core, said: list[tuple[int, MemberState]]) -> int:
    """How many effects follow when all of that is said."""
    source = ("10.0.0.2", PORT)
    return sum(len(core.receive(wire.encode(KINDS[state](incarnation)), source, 1.0)) for incarnation, state in said)


def view(core: Core) -> tuple[int, MemberState] | None:
    member = core.member("m")
    return (member.incarnation, member.state) if member else None


@given(st.lists(st.tuples(st.integers(0, 3), st.sampled_from(list(KINDS))), min_size=1, max_size=8), st.randoms())
def test_member_updates_are_commutative_and_idempotent(
    said: list[tuple[int, MemberState]], shuffled: random.Random
) -> None:
    """Who speaks of an incarnation knows of its beginning: that is among what is said. Gossip repeats itself."""
    said = [*said, *((incarnation, MemberState.ALIVE) for incarnation, _ in said)]
    made = NodeSettings(name="n", bind=("10.0.0.1", PORT))
    core = Core(
        made, made.bind, rng=random.Random(1), count=lambda name, n: None, local_state=lambda join: b"", now=0.0
    )
    for _ in range(3):
        shuffled.shuffle(said)
        told(core, said)
    incarnation, state = max(said)
    expected = incarnation, min(state, MemberState.SUSPECT)  # another member's verdict is only a suspicion
    assert view(core) == expected
    assert told(core, said) == 0, "nothing of it is news"
    assert view(core) == expected
