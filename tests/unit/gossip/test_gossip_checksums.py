"""The checksum in acks repairs a missed update within seconds, and starts few comparisons otherwise."""

from collections.abc import Iterator
from dataclasses import replace
from unittest import mock

import pytest

from appswitch.cluster import replica
from appswitch.cluster.gossip import checksums, wire
from appswitch.cluster.gossip.checksums import MAX_BURST, MAX_DIFFERENCES, PROBES_PER_COMPARISON, Differences
from appswitch.cluster.gossip.settings import LAN
from appswitch.cluster.replica import Replica

from .formed import formed, shortcuts
from .simulator import PORT, Host, World
from .tables import tables

NO_PERIODIC_COMPARISON = replace(LAN, push_pull_interval=1e9)


@pytest.fixture(autouse=True)
def _shortcuts() -> Iterator[None]:
    with shortcuts():
        yield


def cluster(size: int, loss: float = 0.0) -> tuple[World, list[Host]]:
    world = World(1, NO_PERIODIC_COMPARISON, loss=loss)
    return world, formed(world, size, lambda number: {b"first": b"row"})


def total(hosts: list[Host], counter: str) -> int:
    return sum(host.counts[counter] for host in hosts)


def miss(world: World, victim: Host, authors: list[Host]) -> None:
    """Let each author add a row, of which the victim gets no broadcast."""
    with mock.patch.object(tables(victim), "message"):
        for author in authors:
            tables(author).change({b"new": b"row"})
        world.run(1.5)
    assert not any(has_row(victim, author) for author in authors)


def has_row(host: Host, author: Host) -> bool:
    return b"new" in tables(host).replica.rows(author.name)


def keep_changing(world: World, hosts: list[Host]) -> None:
    """Change a row of a random host ten times a second."""
    tables(world.rng.choice(hosts)).change({b"time": b"%f" % world.now})
    world.at(world.now + world.rng.expovariate(10), lambda: keep_changing(world, hosts))


@pytest.mark.parametrize("size", [2, 30])
def test_one_missed_update_is_sent_again_without_tcp(size: int) -> None:
    world, hosts = cluster(size, loss=0.3)
    with mock.patch.object(world, "_stream"):
        miss(world, hosts[0], hosts[1:2])
        world.until(lambda: has_row(hosts[0], hosts[1]), "the repair", limit=6)


def test_several_missed_updates_are_found_while_other_rows_change() -> None:
    world, hosts = cluster(20)
    keep_changing(world, hosts[4:])
    miss(world, hosts[0], hosts[1:4])
    world.until(lambda: all(has_row(hosts[0], author) for author in hosts[1:4]), "the repair", limit=6)


def test_changes_that_are_spreading_start_no_comparison() -> None:
    world, hosts = cluster(40, loss=0.1)
    keep_changing(world, hosts)
    with mock.patch.object(Differences, "should_compare", autospec=True, side_effect=Differences.should_compare) as spy:
        world.run(5)
    assert sum(bool(call.args[1]) for call in spy.call_args_list) > 10, "checksums often differed"
    assert total(hosts, "gossip_compared") == total(hosts, "gossip_whole") == 0


def test_hosts_that_can_never_agree_compare_ever_more_rarely() -> None:
    world, hosts = cluster(2)
    tables(hosts[0]).replica.checksum ^= 1
    world.run(300)
    assert [host.counts["gossip_compared"] for host in hosts] == [8, 8]  # at the probes 2, 4, ..., 256
    assert total(hosts, "gossip_whole") == 0


@pytest.mark.parametrize("payload", [b"", b"\x01a coordinate of Serf's"])
def test_an_ack_without_a_checksum_starts_nothing(payload: bytes) -> None:
    world, (today, other) = cluster(2)
    with mock.patch.object(other.core, "_packed_checksum", return_value=payload):
        world.run(10)
    assert today.counts["gossip_compared"] == today.counts["gossip_probe_failed"] == 0


def test_acks_that_answer_no_probe_start_nothing() -> None:
    world, (host, peer) = cluster(2)
    ack = peer.core._envelope.wrap(wire.encode(wire.Ack(1, checksums.pack(1))))
    assert not any(host.core.receive(ack, (peer.address, PORT), world.now) for _ in range(10))


def test_invented_differences_cost_bounded_work_and_memory() -> None:
    differences, probes = Differences(), 1600
    compared = sum(differences.should_compare(1 + probe // 2) for probe in range(probes))
    assert 0 < compared <= MAX_BURST + probes // PROBES_PER_COMPARISON
    assert len(differences._counts) == MAX_DIFFERENCES


def test_only_recent_updates_are_kept() -> None:
    author, made = Replica("author", 1), []
    for number in range(replica.MAX_RECENT + 1):
        before = author.checksum
        [broadcast] = author.change({b"row": b"%d" % number}).broadcasts
        made.append((author.checksum ^ before, broadcast))
    assert author.recent_update(made[0][0]) is None
    assert all(author.recent_update(difference) == broadcast for difference, broadcast in made[1:])


def test_a_forgotten_host_leaves_the_checksum() -> None:
    reader = Replica("reader", 1)
    alone = reader.checksum
    reader.alive("author")
    reader.on_broadcast(Replica("author", 1).head())
    assert reader.checksum != alone
    reader.forget("author")
    assert reader.checksum == alone
