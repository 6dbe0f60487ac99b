"""One edge for each file of tests."""

import pytest

from support import modes
from system.gateway.edge import SERVE, Edge, exposed
from system.hosts.conftest import actor_file, actor_on

__all__ = ["actor_file", "actor_on"]


@pytest.fixture(scope="module")
def lab_environment():
    """Return the variables of all hosts. A file of tests can override this fixture."""
    return {}


@pytest.fixture(scope="module")
def lab(appswitch_command, lab_environment):
    """With no switch up."""
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    made = Edge(appswitch_command, env=lab_environment)
    yield made
    made.close()


@pytest.fixture
def publish(actor_on):
    """Starts a server that says `word` at this port of gateways."""

    def start(host, name, port, word=None, at="gateways", options=(), bound="::", **keywords):
        server = actor_on(host, name, options=[*exposed(port, at), *options], **keywords)
        server(SERVE)
        server(f"serve(80, {word or name!r}, {bound!r})")
        return server

    return start
