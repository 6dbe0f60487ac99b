"""The revision, by which the router avoids copying the member list, changes whenever the members do."""

from dataclasses import replace

import pytest

from appswitch.cluster.gossip.settings import LAN

from .simulator import World


@pytest.mark.parametrize("seed", range(3))
def test_one_revision_has_one_member_list(seed):
    world = World(seed, timings=replace(LAN, forget_dead=15.0))
    hosts = world.cluster(6)
    seen = {}

    def observe(seconds):
        for _ in range(10 * seconds):
            world.run(0.1)
            for host in hosts:
                assert seen.setdefault((host.name, host.core.revision), host.core.members()) == host.core.members()

    observe(10)
    assert len(seen) == len(hosts)
    for seconds in (3, 12, 90):
        world.part()
        observe(15)
        world.part(hosts[:2], hosts[2:])
        observe(seconds)
    assert len(hosts[-1].core.members()) == 4
