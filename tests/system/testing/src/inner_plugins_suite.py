"""Tests that run under `pytest --appswitch -n 1`, with other_plugins.py as their conftest.py."""

import os
import socket

import pytest

PORT = int(os.environ["MARKER_PORT"])


def connect():
    socket.create_connection(("127.0.0.1", PORT)).close()


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")  # by xdist
def test_a_forked_test_gets_its_marker(run_forked):
    assert run_forked(pytest.mark.appswitch(host_ports=[PORT]), connect)


def test_the_next_test_has_only_the_main_process(pytestconfig):
    socket.create_connection(pytestconfig.workerinput["server"]).close()
    with pytest.raises(ConnectionRefusedError):
        connect()
