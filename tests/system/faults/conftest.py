"""Actors for the tests of injected faults."""

import pytest

from system.faults.injecting import ACTOR_CODE
from system.hosts.conftest import actor_file, actor_on, hosts

__all__ = ["actor_file", "actor_on", "hosts"]


@pytest.fixture
def program_on(actor_on):
    """Starts an actor that knows the functions of attempts.py: `program_on(host, "web", "--transport=tcp")`."""

    def start(host, name, *options, **keywords):
        actor = actor_on(host, name, options=options, **keywords)
        actor(ACTOR_CODE)
        return actor

    return start
