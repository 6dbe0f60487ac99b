"""A suite that runs under --appswitch. The variables name servers that the outer test has started."""

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from appswitch.testing import Network

SERVER = [sys.executable, "-S", str(Path(__file__).with_name("echo_server.py"))]
WORKER = os.environ.get("PYTEST_XDIST_WORKER", "main")
ADDRESS, INI_PORT, MARKER_PORT = os.environ["OUTSIDE"], int(os.environ["INI_PORT"]), int(os.environ["MARKER_PORT"])


def greeting(host: str, port: int) -> str:
    with socket.create_connection((host, port), 30) as sock:
        return sock.recv(100).decode()


def connects(port: int, host: str = ADDRESS) -> list[str]:
    return [sys.executable, "-S", "-c", f"import socket; socket.create_connection(('{host}', {port}), 30)"]


@pytest.fixture(scope="session")
def shared(appswitch_session: Network) -> None:
    appswitch_session.start([*SERVER, "6379", WORKER], name="db", ready=6379)
    appswitch_session.start([*SERVER, "8000", WORKER])


@pytest.mark.usefixtures("shared")
def test_names_and_localhost_are_the_workers_own(appswitch: Network) -> None:
    assert greeting("db", 6379) == greeting("localhost", 8000) == greeting(*appswitch.address("db", 6379)) == WORKER
    with pytest.raises(OSError, match="in use"):
        socket.create_server(("", 8000))


@pytest.mark.appswitch(allow=[f"{ADDRESS}:{MARKER_PORT}"], host_ports=[MARKER_PORT])
def test_a_marker_opens_a_site_and_a_host_port(appswitch: Network) -> None:
    for host in (ADDRESS, "127.0.0.1"):
        for port in (MARKER_PORT, INI_PORT):
            socket.create_connection((host, port), 30).close()
        appswitch.run(connects(MARKER_PORT, host), check=True)


@pytest.mark.appswitch(host_ports=["all"])
def test_a_marker_opens_ports_that_are_not_known_in_advance() -> None:
    socket.create_connection(("localhost", MARKER_PORT), 30).close()


def test_the_next_test_has_only_what_the_ini_file_allows(appswitch: Network) -> None:
    for host, error in ((ADDRESS, PermissionError), ("127.0.0.1", ConnectionRefusedError)):
        socket.create_connection((host, INI_PORT), 30).close()
        with pytest.raises(error):
            socket.create_connection((host, MARKER_PORT), 30)
    assert b"PermissionError" in subprocess.run(connects(MARKER_PORT), capture_output=True).stderr
    assert b"PermissionError" in appswitch.run(connects(MARKER_PORT), capture_output=True).stderr


def test_no_hit_is_spent_on_ipv6_at_a_host_port(appswitch: Network) -> None:
    fault = appswitch.fault(f"localhost:{INI_PORT}", refuse=True, first=1)
    for host, hits in (("::1", 0), ("127.0.0.1", 1)):
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((host, INI_PORT), 30)
        assert fault.hits == hits


@pytest.mark.appswitch(allow=["not a name!"])
def test_invalid_marker() -> None:
    pass


def test_failing(appswitch: Network) -> None:
    appswitch.start([*SERVER, "80", "the cache"], name="cache")
    subprocess.Popen(["setsid", "sleep", "600"], stdout=subprocess.DEVNULL)
    for target in (("tracker.example", 443), (ADDRESS, 9), ("127.0.0.1", MARKER_PORT)):
        with pytest.raises(OSError):
            socket.create_connection(target, 30)
    pytest.fail("on purpose")
