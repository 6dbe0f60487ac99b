"""A host with an internet of its own for each file of tests, and programs that can ping."""

import pytest

from support import policies
from system.grants.conftest import sandbox_on
from system.grants.world import world
from system.hosts.conftest import actor_file, actor_on, hosts
from system.ping.using import ALL_GROUPS, GROUP_RANGE, PINGING
from system.service.sharing import shared_mode

__all__ = ["actor_file", "actor_on", "hosts", "sandbox_on", "shared_mode"]


@pytest.fixture(scope="module")
def internet(appswitch_command, shared_mode):
    """One host that allows ICMP sockets."""
    with world(appswitch_command, mode=shared_mode) as made:
        made[0].namespace.sysctl(GROUP_RANGE, ALL_GROUPS)
        made[0].up()
        yield made


@pytest.fixture
def host(internet):
    return internet[0]


@pytest.fixture
def pinger_on(actor_on):
    """Starts an actor that knows src/pinging.py: `pinger_on(host, "web", "--egress=deny", tags=[...])`."""

    def start(host, name=None, *options, **keywords):
        actor = actor_on(host, name, options=options, **keywords)
        actor(PINGING)
        return actor

    return start


@pytest.fixture
def apply_policy():
    """Applies a policy on a host until the test ends."""
    changed = set()

    def apply(host, text):
        changed.add(host)
        policies.apply(host, text)

    yield apply
    for host in changed:
        policies.apply(host, 'default = "group"\n')
