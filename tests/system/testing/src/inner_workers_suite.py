"""A suite in which the second xdist worker looks for the servers of the first."""

import socket
import sys
import time
from pathlib import Path

import pytest


def wait_for_file(name):
    while not Path(name).exists():
        time.sleep(0.05)


def test_shared_servers(appswitch, worker_id, request):
    if worker_id == "gw0":
        request.addfinalizer(Path("started").touch)  # so that a failure here does not leave the other one waiting
        appswitch.start([sys.executable, "-S", "echo_server.py", "80", "db"], name="db")
        with socket.create_server(("127.0.0.1", 8000)):
            Path("started").touch()
            wait_for_file("reported")
        return
    request.addfinalizer(Path("reported").touch)
    wait_for_file("started")
    for target in (("127.0.0.1", 8000), ("127.0.0.1", 8001), ("db", 80)):
        with pytest.raises(OSError):
            socket.create_connection(target)
    pytest.fail("on purpose")
