"""A conftest.py that acts like two plugins: one serves xdist's workers from the main process, and one forks."""

import os
import socket

import pytest


def pytest_configure(config):
    if hasattr(config, "workerinput"):
        socket.create_connection(config.workerinput["server"]).close()
    else:
        config.server = socket.create_server(("127.0.0.1", 0))


def pytest_configure_node(node):
    node.workerinput["server"] = node.config.server.getsockname()


@pytest.fixture
def run_forked(request):
    """Sets the test up again in a child process, with a marker, and returns whether the function succeeds there."""

    def run(marker, function):
        if (child := os.fork()) == 0:
            try:
                request.node.add_marker(marker)
                for hook in request.config.hook.pytest_runtest_setup.get_hookimpls():
                    if type(hook.plugin).__module__.startswith("appswitch."):
                        hook.function(request.node)
                function()
                os._exit(0)
            finally:
                os._exit(1)
        return os.waitpid(child, 0)[1] == 0

    return run
