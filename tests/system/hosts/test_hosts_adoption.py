"""Adopted programs rejoin the cluster, also those that a released version started."""

from collections.abc import Callable
from pathlib import Path

import pytest

from support.hosts import Hosts
from support.program import wait_until
from support.released import Command, Versions, use
from system.service.acting import Actor

pytestmark = pytest.mark.extended


def test_other_hosts_reach_an_adopted_program(
    hosts: Callable[..., Hosts], actor_on: Callable[..., Actor], appswitch_command: Command, public: Path
) -> None:
    here, there = lab = hosts(2)
    use(here, Versions(appswitch_command, public).released)
    lab.up()
    server = actor_on(here, "web", options=["--health", "cmd:true"])
    client = actor_on(there, ip="10.9.0.2", options=["--wait-for", "web:80"])
    server("listener = listen(80)")
    client("greet(listen(80), 'there'); opened = call('web', 80)")
    server("kept = take(listener)[0]; greet(listener, 'here')")
    use(here, appswitch_command)
    here.cli("up", "--upgrade")
    here.cli("down", "--force")
    wait_until(lambda: not there.services("web"), lambda: "the service to go")
    here.cli("up")
    wait_until(lambda: [row["state"] for row in there.services("web")] == ["up"], lambda: "the service to return")
    here.wait_service("10.9.0.2")
    assert client("opened.send(b'open') and hear('web', 80)") == "here"
    assert server("kept.recv(9).decode(), kept.getpeername()[0], hear('10.9.0.2', 80)") == ["open", "10.9.0.2", "there"]
