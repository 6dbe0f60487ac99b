"""The API costs nothing until it is used, and is there whatever happens to the switch."""

import os
import re
import signal
import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from appswitch.client import ApiError, Client
from support.modes import MYSELF, Mode
from support.program import DEADLINE, wait_until
from support.released import Command, Versions, use
from support.switch import Switch
from system.api.shop import fetch, free_port

pytestmark = pytest.mark.extended

PLAIN = Mode("plain", MYSELF, MYSELF)


@pytest.fixture
def own(appswitch_command: Command) -> Iterator[Switch]:
    with closing(Switch(PLAIN, appswitch_command)) as switch:
        yield switch


def roles(switch: Switch) -> dict[str, int]:
    return {row["role"]: row["pid"] for row in switch.ask("status")["processes"]}


def permissions(path: Path) -> tuple[int, int, int]:
    found = path.stat()
    return found.st_mode, found.st_uid, found.st_gid


def test_nothing_is_started_or_imported_before_the_first_client(appswitch_command: Command) -> None:
    with closing(Switch(PLAIN, appswitch_command, {"PYTHONPROFILEIMPORTTIME": "1"})) as switch:
        log = switch.run_dir / "switch.log"
        imported = switch.control("up", status=0).stderr + log.read_text()
        assert ".api_sockets" in imported
        # Queries return the types in `documents`, so the supervisor has that one.
        assert set(re.findall(r"appswitch\.switch\.api\.(\w+)", imported)) == {"documents"}
        assert "api" not in roles(switch)
        assert (switch.run_dir / "api.sock").stat().st_mode & 0o777 == 0o600
        assert Client(switch.run_dir).services() == []
        assert "api" in roles(switch)
        assert "appswitch.switch.api.server" in log.read_text()


def test_api_and_metrics_come_back_after_each_death(own: Switch) -> None:
    port = free_port()
    own.up("--metrics", str(port))
    client = Client(own.run_dir, timeout=DEADLINE)
    client.status()
    for role in ("api", "supervisor", "keeper", "supervisor"):
        pid = roles(own)[role]
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda pid=pid: pid not in (now := roles(own)).values() and "keeper" in now, own.describe)
        assert client.services() == []
        assert "appswitch_programs 0" in fetch(port, "/metrics")[1]
    own.control("down", status=0)
    socket.create_server(("127.0.0.1", port)).close()
    with pytest.raises(ApiError, match="no switch is up"):
        client.status()


def test_an_upgrade_from_the_released_version_keeps_the_api_and_enables_metrics(
    own: Switch, appswitch_command: Command, public: Path
) -> None:
    use(own, Versions(appswitch_command, public).released)
    own.up("--socket-group", str(MYSELF.gid if MYSELF.uid else 64124))
    client = Client(own.run_dir, timeout=DEADLINE)
    assert client.traffic()["links"] == []
    use(own, appswitch_command)
    own.up("--upgrade")
    assert client.traffic()["links"] == []
    assert permissions(own.run_dir / "api.sock") == permissions(own.run_dir / "control.sock")
    port = free_port()
    own.up("--metrics", str(port))
    assert fetch(port, "/metrics")[0].status == 200
    assert f"has --metrics 127.0.0.1:{port}" in own.control("up", "--metrics", str(free_port()), status=1).stderr


def test_a_taken_port_leaves_no_switch(own: Switch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        said = own.control("up", "--metrics", str(taken.getsockname()[1]), status=1).stderr
    assert "Address already in use" in said
    assert not own.run_dir.exists()
