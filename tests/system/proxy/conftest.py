"""One internet for the tests of a file, and programs that use a proxy there."""

from pathlib import Path

import pytest

from system.grants.conftest import actor_file, actor_on, internet
from system.grants.world import HELPERS
from system.proxy.network import scripted_proxy

__all__ = ["actor_file", "actor_on", "internet"]


@pytest.fixture(scope="module")
def shared_proxy(internet):
    with scripted_proxy(internet) as proxy:
        yield proxy


@pytest.fixture
def proxy(shared_proxy):
    shared_proxy.requests.clear()
    shared_proxy.release.clear()
    return shared_proxy


@pytest.fixture
def client_with(internet, actor_on):
    """Starts an actor with these options of `run`. It knows HELPERS and client.py."""

    def start(*options, name=None, **keywords):
        actor = actor_on(internet[0], name, options=options, **keywords)
        actor(HELPERS + Path(__file__).with_name("client.py").read_text())
        return actor

    return start
