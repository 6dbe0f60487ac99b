"""The scenarios ("scenes") of docs/results/scale.md. Each measures the effect of an event in a cluster."""

import contextlib
import math
import random
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from typing import Any
from unittest import mock

from appswitch.cluster.gossip.member import Member, MemberEvent
from appswitch.cluster.gossip.probes import Prober, _Probe
from appswitch.cluster.gossip.settings import LAN, Timings
from appswitch.cluster.repair import JOIN_DELAY
from unit.gossip.formed import KEYS, LABEL, formed, shortcuts
from unit.gossip.simulator import META, Host, World
from unit.gossip.tables import Tables, tables

from ..report.scale import MISSED_FOR, SHARES

Figures = dict[str, Any]

VALUE = bytes(120)
"""A value of the size of a service's row."""
_NO_EXCHANGE = replace(LAN, push_pull_interval=1e9)
"""Disables the periodic comparisons, which are slow to simulate in a large cluster. Checksums still start theirs."""
_LARGE = 1000
#: A scenario fails if a change has not reached every host after this many seconds.
_DEADLINE = 30.0


def timings(size: int) -> Timings:
    return _NO_EXCHANGE if size >= _LARGE else LAN


def shares(sorted_times: list[float]) -> list[float]:
    """Return the times by which each fraction in SHARES of the hosts had an update."""
    return [sorted_times[math.ceil(part * len(sorted_times)) - 1] for part in SHARES]


def rows(size: int, loss: float, count: int, seed: int) -> Figures:
    """Measure how fast new rows from random hosts reach the others, one row at a time."""
    world = World(seed, timings(size), loss=loss)
    world.keep_events = False
    hosts = formed(world, size, lambda number: {b"s%d" % number: VALUE})
    world.run(1.0)
    arrivals: dict[bytes, list[float]] = {}
    started_at: dict[bytes, float] = {}

    def applied(host: str, changes: dict[bytes, bytes | None]) -> None:
        for key in changes:
            if key in started_at:
                arrivals[key].append(world.now - started_at[key])

    for host in hosts:
        tables(host).applied = applied
    for number in range(count):
        key = b"news%d" % number
        started_at[key], arrivals[key] = world.now, []
        tables(world.rng.choice(hosts)).change({key: VALUE})
        world.until(lambda: len(arrivals[key]) == size - 1, "a change to reach all", _DEADLINE, 0.05)  # noqa: B023
    return {"times": [shares(times) for times in arrivals.values()]}


def missed(size: int, loss: float, victims: int, count: int, seed: int) -> Figures:
    """Measure how long a change takes to reach hosts that lose every broadcast of it. Nothing compares periodically."""
    world = World(seed, _NO_EXCHANGE, loss=loss)
    world.keep_events = False
    hosts = formed(world, size, lambda number: {b"s%d" % number: VALUE})
    took: list[float] = []

    def miss_one(key: bytes) -> None:
        author, *others = map(tables, world.rng.sample(hosts, victims + 1))
        started_at, expected = world.now, len(took) + victims

        def applied(host: str, changes: dict[bytes, bytes | None]) -> None:
            if key in changes:
                took.append(world.now - started_at)

        with contextlib.ExitStack() as losses:
            for other in others:
                other.applied = applied
                losses.enter_context(mock.patch.object(other, "message"))
            author.change({key: VALUE})
            world.run(MISSED_FOR)
        world.until(lambda: len(took) == expected, "a missed change to be repaired", _DEADLINE, 0.05)

    for number in range(count):
        miss_one(b"news%d" % number)
    return {"took": took}


@contextlib.contextmanager
def first_suspicions(world: World, died: dict[str, float], *, silent: bool = False) -> Iterator[dict[str, float]]:
    """Record when a probe of each dead member first fails, by member name.

    With `silent`, the failure is only recorded: no suspicion is raised or gossiped.
    """
    found: dict[str, float] = {}
    failed = Prober._fail_probe

    def record_failure(self: Prober, probe: _Probe, now: float) -> None:
        if probe.target.name in died:
            found.setdefault(probe.target.name, world.now)
            if silent:
                self._end_probe(probe, now)
                return
        failed(self, probe, now)

    with mock.patch.object(Prober, "_fail_probe", record_failure):
        yield found


def detection(size: int, loss: float, deaths: int, worlds: int, seed: int) -> Figures:
    """Kill hosts at random times, and measure how long it takes until another host first suspects each."""
    took: list[float] = []
    for number in range(worlds):
        world = World(seed + number, timings(size), loss=loss)
        world.keep_events = False
        hosts = formed(world, size)
        world.run(0.5)
        died: dict[str, float] = {}

        def die(name: str, world: World = world, died: dict[str, float] = died) -> None:
            died[name] = world.now
            world.stop(name)

        for host in world.rng.sample(hosts, deaths):
            world.at(world.now + world.rng.random(), partial(die, host.name))
        with first_suspicions(world, died, silent=True) as found:
            world.until(lambda: len(found) == deaths, "all deaths to be suspected", 100, 0.1)
        took += [found[name] - died[name] for name in died]
    return {"took": took}


def everybody(size: int, deaths: int, seed: int) -> Figures:
    """Kill a host, and measure from the first suspicion until it is declared failed, and from then until all know."""
    found: Figures = {"suspicion": [], "spread": [], "whole": [], "false": 0}
    hosts: list[Host] = []
    for number in range(deaths):
        if sum(host.up for host in hosts) < 0.92 * size:  # too many hosts have died; form a new cluster
            world = World(seed + number, timings(size))
            world.keep_events = False
            hosts = formed(world, size)
            world.run(0.5)
        victim = world.rng.choice([host for host in hosts if host.up])
        arrivals: list[float] = []

        def on_event(
            host: Host,
            member: Member,
            event: MemberEvent,
            victim: Host = victim,
            arrivals: list[float] = arrivals,
            world: World = world,
        ) -> None:
            if event is MemberEvent.FAILED:
                if member.name == victim.name:
                    arrivals.append(world.now)
                else:
                    found["false"] += 1

        world.witness = on_event
        died = {victim.name: world.now}
        world.stop(victim.name)
        left = sum(host.up for host in hosts)
        with first_suspicions(world, died) as first:
            world.until(lambda: len(arrivals) == left, "all to know", 300, 0.1)  # noqa: B023
        found["suspicion"].append(arrivals[0] - first[victim.name])
        found["spread"].append(shares([when - arrivals[0] for when in arrivals]))
        found["whole"].append(arrivals[-1] - died[victim.name])
    return found


def idle(size: int, seconds: float, seed: int, whole: bool = False) -> Figures:
    """Measure what each host of an idle cluster sends per second, in datagrams and in streams.

    With `whole`, hosts exchange full states, as they do with members that do not support digests.
    """
    world = World(seed)
    world.keep_events = False
    hosts = formed(world, size, lambda number: {b"s%d" % number: VALUE}, meta=b"" if whole else META)
    world.run(min(1.0, seconds))
    before = sent(hosts)
    world.run(seconds)
    return {name: (now - before[name]) / size / seconds for name, now in sent(hosts).items()}


def sent(hosts: list[Host]) -> dict[str, float]:
    """Return the total datagrams and bytes that the hosts have sent, including all headers."""
    streams = sum(host.stream_octets for host in hosts)
    return {
        "datagrams": sum(host.sent for host in hosts),
        "datagram_octets": sum(host.sent_octets for host in hosts) - streams,
        "stream_octets": streams,
    }


def lossy(size: int, loss: float, seconds: float, seed: int) -> Figures:
    """Count suspicions and false failures when datagrams are lost but no host dies."""
    world = World(seed, loss=loss)
    world.keep_events = False
    hosts = formed(world, size)
    false: dict[tuple[str, int], None] = {}

    def on_event(host: Host, member: Member, event: MemberEvent) -> None:
        if event is MemberEvent.FAILED:
            false[member.name, member.incarnation] = None

    world.witness = on_event
    before = sent(hosts)
    world.run(seconds)
    after = sent(hosts)
    return {
        "hours": size * seconds / 3600,
        "suspected": sum(host.counts["gossip_probe_failed"] for host in hosts),
        "false": len(false),
        "datagram_octets": (after["datagram_octets"] - before["datagram_octets"]) / size / seconds,
    }


def slow(size: int, lag: float, seconds: float, seed: int, paused: bool = False) -> Figures:
    """Count the healthy members declared dead while a tenth of all members receive up to `lag` seconds late.

    With `paused`, those members instead freeze repeatedly for up to `lag` seconds, about half a second apart.
    """
    world = World(seed)
    world.keep_events = False
    hosts = formed(world, size)
    late = hosts[: size // 10]
    names = {host.name for host in late}
    false: dict[tuple[str, int], None] = {}

    def on_event(host: Host, member: Member, event: MemberEvent) -> None:
        if event is MemberEvent.FAILED and member.name not in names:
            false[member.name, member.incarnation] = None

    def vary_lag(host: Host) -> None:
        host.slow = world.rng.uniform(0, lag)
        world.at(world.now + lag / 3 * world.rng.uniform(0.5, 1.5), partial(vary_lag, host))

    def pause_repeatedly(host: Host) -> None:
        still = world.rng.uniform(0, lag)
        world.pause(host, still)
        world.at(world.now + still + world.rng.uniform(0.25, 0.75), partial(pause_repeatedly, host))

    world.witness = on_event
    for host in late:
        (pause_repeatedly if paused else vary_lag)(host)
    world.run(seconds)
    return {"false": len(false)}


def load(size: int, services: int, changes: float, seconds: float, seed: int) -> Figures:
    """Measure each host's traffic and CPU time with many services that change continuously.

    Changes that are still spreading make checksums differ for a moment, which should not start any `comparisons`.
    """
    world = World(seed, timings(size))
    world.keep_events = False
    each = max(1, services // size)
    hosts = formed(world, size, lambda number: {b"s%d.%d" % (number, one): VALUE for one in range(each)})
    one = hosts[0]
    received: list[tuple[bytes, tuple[str, int]]] = []
    receive = one.core.receive

    def recording_receive(data: bytes, source: tuple[str, int], now: float) -> Any:
        received.append((data, source))
        return receive(data, source, now)

    number = 0

    def change() -> None:
        nonlocal number
        host = world.rng.choice(hosts)
        tables(host).change({b"s%d.%d" % (host.number - 1, number % each): b"%0120d" % number})
        number += 1
        world.at(world.now + 1 / changes, change)

    change()
    world.run(1.2)  # reach a steady number of broadcasts in flight
    before, known = sent(hosts), tables(one).replica.states()
    one.core.receive = recording_receive  # type: ignore[method-assign]
    world.run(seconds)
    after = sent(hosts)
    found: Figures = {name: (after[name] - before[name]) / size / seconds for name in after}
    found["cpu"] = processing(received, known, size) / seconds
    found["comparisons"] = sum(host.counts["gossip_compared"] for host in hosts)
    return found


def joining(size: int, seed: int) -> Figures:
    """Add a host, and measure when the others have its row and how many stream bytes the join took."""
    world = World(seed, _NO_EXCHANGE)
    world.keep_events = False
    hosts = formed(world, size, lambda number: {b"s%d" % number: VALUE})
    world.run(1.0)
    before = {host.name: host.stream_octets for host in hosts}
    arrivals: list[float] = []
    started_at = world.now

    def applied(host: str, changes: dict[bytes, bytes | None]) -> None:
        if b"news" in changes:
            arrivals.append(world.now - started_at)

    for host in hosts:
        tables(host).applied = applied
    new, seed_host = world.add("new", delegate=Tables, label=LABEL, keys=KEYS), hosts[0]
    tables(new).change({b"news": VALUE})
    world.join(new, seed_host)
    world.run(0.02)
    tables(new).announce()
    world.until(lambda: len(arrivals) == size, "all to have the new host's row", _DEADLINE, 0.05)
    world.run(2 * JOIN_DELAY)  # the others might still compare their tables with the new host's
    others = [host.stream_octets - before[host.name] for host in hosts[1:]]
    return {
        "times": shares(arrivals),
        "seed": seed_host.stream_octets - before[seed_host.name],
        "new": new.stream_octets,
        "others": sum(others) / len(others),
        "most": max(others),
    }


def processing(received: list[tuple[bytes, tuple[str, int]]], known: bytes, size: int) -> float:
    """Return the CPU seconds that the real code takes to decrypt, decode, apply and forward one host's datagrams."""
    with real():
        world = World(1)
        world.keep_events = False
        host = world.add("listener", delegate=Tables, label=LABEL, keys=KEYS)
        others = [world.add(f"n{number}", label=LABEL, keys=KEYS) for number in range(size)]
        for other in others:
            tables(host).replica.alive(other.name)
        tables(host).replica.merge(known)
        core = host.core
        for other in others[:64]:
            core._roster.alive(core._roster.describe(other.core._roster.local), world.now)
        sealed = [(core._envelope.wrap(data[len(core._envelope._header) + 29 :]), source) for data, source in received]
        started_at = time.process_time()
        for data, source in sealed:
            world._receive(host, data, source)
        return time.process_time() - started_at


@contextlib.contextmanager
def real() -> Iterator[None]:
    """Temporarily disable the simulator's shortcuts."""
    from appswitch.cluster import wire as replica_wire
    from appswitch.cluster.gossip import core, seal, wire

    with (
        mock.patch.object(core, "SealingKeys", seal.SealingKeys),
        mock.patch.object(wire, "decode", getattr(wire.decode, "__wrapped__", wire.decode)),
        mock.patch.object(
            replica_wire, "read_message", getattr(replica_wire.read_message, "__wrapped__", replica_wire.read_message)
        ),
    ):
        yield


SCENES: dict[str, Callable[..., Figures]] = {
    scene.__name__: scene for scene in (rows, missed, detection, everybody, idle, lossy, slow, load, joining)
}


def play(name: str, arguments: dict[str, Any]) -> Figures:
    """Run one scenario in this process, and add its CPU time to the figures."""
    random.seed(0)
    started_at = time.process_time()
    with shortcuts():
        figures = SCENES[name](**arguments)
    return figures | {"seconds": time.process_time() - started_at}
