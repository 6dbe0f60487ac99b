"""A switch for the tests of `--io-uring`, and actors that can use rings."""

import subprocess

import pytest

from system.hosts.conftest import actor_on, hosts
from system.rings.using import OPTION, with_rings
from system.service.acting import Actor
from system.service.sharing import actor, actor_file, idle, shared, shared_mode

__all__ = ["actor", "actor_file", "actor_on", "hosts", "idle", "shared", "shared_mode"]


@pytest.fixture
def ring_actor(actor):
    """Start actors with the option."""
    return lambda name=None, options=(), **keywords: with_rings(actor(name, options=[OPTION, *options], **keywords))


@pytest.fixture
def native(shared, actor_file, python):
    """An actor of the programs' user that runs without AppSwitch."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    started = Actor(shared.start([python, "-S", str(actor_file)], "native", shared.mode.program_owner, **pipes))
    yield with_rings(started)
    started.close()
