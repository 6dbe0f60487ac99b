"""An internet for each file of tests, and programs that try to reach it."""

import pytest

from support import modes
from system.grants.sandboxes import start_sandbox
from system.grants.world import HELPERS, world
from system.hosts.conftest import actor_file, actor_on

__all__ = ["actor_file", "actor_on"]


@pytest.fixture(scope="module")
def internet(appswitch_command):
    """One host, with an ordinary user's own switch."""
    with world(appswitch_command, mode=modes.MODES[1]) as made:
        made[0].up()
        yield made


@pytest.fixture
def client_on(actor_on):
    """Starts an actor that knows HELPERS: `client_on(host, "git.test:22", options=[...])`."""

    def start(host, *entries, name=None, options=(), **keywords):
        listed = [f"--egress-allow={entry}" for entry in entries]
        actor = actor_on(host, name, options=[*listed, *options], **keywords)
        actor(HELPERS)
        return actor

    return start


@pytest.fixture
def sandbox_on(python):
    """Starts an actor with --sandbox: `sandbox_on(host, "git.test:22", name="agent", options=[...])`."""
    started = []

    def start(host, *entries, name=None, options=()):
        started.append(start_sandbox(host, python, name, [*(f"--egress-allow={entry}" for entry in entries), *options]))
        return started[-1]

    yield start
    for actor in reversed(started):
        actor.close()
