"""Other hosts do not notice when a host's switch is upgraded, or loses one of its processes."""

import os
import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from support.hosts import Hosts
from support.program import wait_until
from support.released import Versions, use
from support.upgrading import OURS, install, up
from system.service.acting import Actor

pytestmark = [pytest.mark.extended, pytest.mark.starts_first]

Start = Callable[..., Actor]

#: A version whose workers leave nothing of the real ports to the next one.
OLDER = """
from appswitch.trap.addresses import reserved_ports
def store(self, listener):
    self._supervisor.store(reserved_ports.key_of(listener.cookie), listener.program, [listener.native])
reserved_ports.ReservedPorts.store = store
"""


def test_no_connection_of_another_host_is_refused(hosts: Callable[..., Hosts], actor_on: Start, public: Path) -> None:
    lab = hosts(2)
    lab.up()
    here, there = lab
    place = install(public / "older", "0.0.9", **{"supervisor/children/roles": OLDER})
    assert up(here, place).returncode == 0
    server, client = actor_on(here, "web"), actor_on(there, options=["--wait-for", "web:80"])
    server("accepting = Accepting(listen(80))")

    # An older version keeps less: the real port is another then, and others hear of it.
    [before] = here.services("web")
    assert up(here, OURS.parent).returncode == 0
    wait_until(lambda: here.services("web")[0]["address"] != before["address"], lambda: "another real port")
    lab.await_same_tables()

    client("calling = Calling('web', 80)")

    def goes_on() -> None:
        heard = server("accepting.count")
        wait_until(lambda: server("accepting.count") > heard + 50, lambda: "connections")

    [before] = here.services("web")
    goes_on()
    for _ in range(3):
        assert up(here, OURS.parent).returncode == 0
        goes_on()
    assert set(client("calling.stop()")) == {"heard"}
    client("calling = Calling('web', 80)")
    for role in ("worker-0", "supervisor"):
        goes_on()
        os.kill(here.role(role), signal.SIGKILL)
    goes_on()
    # What the dead had accepted and not handed on is lost; nothing is refused.
    assert set(client("calling.stop()")) <= {"heard", "ended", "ECONNRESET", "EPIPE"}
    assert here.services("web")[0]["address"] == before["address"]


@pytest.mark.extended
def test_the_real_ports_of_a_released_version_stay_open(hosts, actor_on, appswitch_command, public) -> None:
    [host] = hosts(1)
    use(host, Versions(appswitch_command, public).released)
    host.up("--node-interface", "eth0", "--workers", "1")
    actor_on(host, "web")("listener = listen(80)")
    before = host.table()
    use(host, appswitch_command)
    host.up("--upgrade")
    host.cli("key", "add")  # returns when the new router's settings have reached the worker
    assert host.table() == before
