"""Another member's verdict does not make a host drop a neighbour that it can reach."""

import pytest

from appswitch.cluster.gossip import wire
from appswitch.cluster.gossip.member import MemberEvent, MemberState
from appswitch.cluster.gossip.member_states import Roster
from appswitch.cluster.gossip.settings import LAN
from appswitch.cluster.gossip.streams import TcpExchanges

from .alone import Alone
from .simulator import PORT, World


def dropped_by(hosts):
    return {name for host in hosts for _, name, event in host.events if event is MemberEvent.FAILED}


def neighbours_dropped_after_an_outage(seed):
    """End a partition just as its smaller side declares a failure."""
    world = World(seed)
    hosts = world.cluster(10)
    sides = hosts[: 1 + seed % 5], hosts[1 + seed % 5 :]
    world.part(*sides)
    world.until(lambda: dropped_by(sides[0]), "a verdict", step=0.05)
    world.part()
    world.run(30)
    return [host.name for side in sides for host in side if host.name in dropped_by(side)]


@pytest.mark.parametrize("seed", range(10))
def test_the_end_of_an_outage_drops_no_neighbour(seed):
    assert neighbours_dropped_after_an_outage(seed) == []


def test_believed_verdicts_drop_neighbours(monkeypatch):
    """This is the control of the test above."""
    monkeypatch.setattr(Roster, "reported_dead", Roster.dead)
    assert any(map(neighbours_dropped_after_an_outage, range(10)))


@pytest.mark.parametrize("asks", [True, False], ids=["asked", "control"])
def test_a_neighbour_stays_although_gossip_loses_its_refutation(asks, monkeypatch):
    if not asks:
        monkeypatch.setattr(TcpExchanges, "ask_suspect", lambda *_: None)
    monkeypatch.setattr(TcpExchanges, "exchange", lambda *_: None)
    world = World(1)
    one, two = world.cluster(2)
    world.network.no_datagrams = lambda source, to: True
    verdict = wire.Dead(two.core.local.incarnation, two.name, "far side")
    world.do(one, one.core.receive(wire.encode(verdict), ("10.9.9.9", PORT), world.now))
    world.run(30)
    assert dropped_by([one]) == (set() if asks else {two.name})


@pytest.mark.parametrize(("incarnation", "state"), [(2, MemberState.DEAD), (1, MemberState.SUSPECT)])
def test_a_current_verdict_ends_a_long_suspicion_after_one_probe_interval(incarnation, state):
    alone = Alone(8)
    alone.hear(wire.Suspect(2, "p0", "me"), 1)
    alone.run(5)
    alone.hear(wire.Dead(incarnation, "p0", "p1"), 1)
    alone.run(5 + LAN.probe_interval / 2)
    assert alone.core.member("p0").state == MemberState.SUSPECT
    alone.run(5 + LAN.probe_interval)
    assert alone.core.member("p0").state == state


def test_a_member_that_never_returns_from_its_restart_fails_after_the_grace_period():
    world = World(1)
    *others, restarting = world.cluster(4, is_restarting=lambda name: True)
    world.part(others, [restarting])
    world.run(LAN.restart_grace)
    assert not dropped_by(others)
    world.run(10)
    assert all(dropped_by([host]) == {restarting.name} for host in others)
