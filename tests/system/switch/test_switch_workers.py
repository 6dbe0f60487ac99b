"""By default workers start on demand and exit when idle, and programs that call each other get different ones."""

import os
import signal
from contextlib import closing

import pytest

from appswitch.table.store import Table
from support import modes
from support.program import wait_until
from support.upgrading import install, up
from system.hosts.conftest import actor_file, actor_on
from system.service.loads import roles

__all__ = ["actor_file", "actor_on"]

pytestmark = pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)

TWO_INSTANCES = "for word in 'ab': greet(create_server(('', 81), reuse_port=True), word)"
#: The same on any machine, however slow: the number of processors, and the load that counts. Workers exit soon.
CHANGES = """
from appswitch.linux.host import cpus
from appswitch.model.serving import placement
from appswitch.trap import idle
cpus.usable, idle.IDLE_AFTER = lambda: int(os.environ["CPUS"]), 0.1
placement.BUSY_RATE = float(os.environ["BUSY_RATE"])
"""


@pytest.fixture(scope="module")
def installation(public):
    return install(public / "on-demand", "97", startup=CHANGES)


@pytest.fixture
def start(new_switch, installation):
    def start(cpus=2, busy_rate=1e9):
        switch = new_switch(env={"APPSWITCH_WORKERS": "", "CPUS": str(cpus), "BUSY_RATE": str(busy_rate)})
        assert up(switch, installation).returncode == 0
        return switch

    return start


def workers(switch):
    return {role: pid for role, pid in roles(switch).items() if role.startswith("worker")}


def await_workers(switch, count):
    wait_until(lambda: len(workers(switch)) == switch.ask("status")["workers"] == count, lambda: f"{count} workers")


def worker_of(switch, actor):
    actor("1")
    return worker_of_process(switch, actor.pid)


def worker_of_process(switch, pid):
    with closing(Table(str(switch.run_dir / "table"), readonly=True)) as table:
        return next(row["worker"] for row in table.programs().values() if row["pid"] == pid)


def test_workers_come_and_go_with_programs(start, actor_on):
    switch = start()
    server = actor_on(switch, "web")
    server("l = listen(80)")
    server(TWO_INSTANCES)
    [first] = workers(switch).values()
    for word in "ab":
        client = actor_on(switch)
        assert client("hear('web', 81)") == word, "the next worker goes on with the round"
        client("call('web', 80).send(b'x')")
        assert len(workers(switch)) == 2
        client.close()
        await_workers(switch, 1)
        assert server("take(l)[0].recv(9).decode()") == "x", "a queued connection outlives the client's worker"
    assert (workers(switch), switch.ask("status")["restarts"]) == ({"worker-0": first}, 0)

    client = actor_on(switch)
    client("1")
    before = roles(switch)
    os.kill(before["supervisor"], signal.SIGKILL)
    client("call('web', 80) and None")
    wait_until(lambda: roles(switch)["supervisor"] != before["supervisor"], lambda: "a new supervisor")
    client.close()
    await_workers(switch, 1)


def test_a_worker_stays_until_it_has_delivered_the_connections_of_its_last_program(start, actor_on):
    switch = start(cpus=3)
    server = actor_on(switch, "web")
    server("l = socket(); l.bind(('', 80)); l.listen(0)")
    client = actor_on(switch, options=["--transport", "tcp"])
    client("first = call('web', 80); first.send(b'a')")
    client("s, _ = begin_call('web', 80); events(s); s.send(b'b')")
    other = actor_on(switch)
    assert worker_of(switch, other) == 2
    client.close()
    other.close()
    wait_until(lambda: "worker-2" not in workers(switch), lambda: "the exit of a worker that became idle later")
    assert "worker-1" in workers(switch)
    assert server("[take(l)[0].recv(9).decode() for _ in range(2)]") == ["a", "b"]
    await_workers(switch, 1)


def test_a_client_avoids_its_server_beside_a_sleeper(start, actor_on):
    switch = start()
    server = actor_on(switch, "web")
    server("l = listen(80)")
    assert worker_of(switch, server) == 0
    assert [worker_of(switch, actor_on(switch)) for _ in range(2)] == [1, 1]


def test_a_client_avoids_the_server_in_its_command_line(start, actor_on):
    switch = start()
    for name in ("web", "db"):
        actor_on(switch, name)("l = listen(80)")
    for url, worker in (("http://Web.appswitch:80/", 1), (f"{switch.services('db')[0]['vip']}:80", 0)):
        client = switch.run(["sh", "-c", "echo up; exec sleep 600", url])
        client.wait_output("up")
        assert worker_of_process(switch, client.pid) == worker


def test_a_server_avoids_a_client_that_waits_for_it(start, actor_on):
    switch = start()
    assert worker_of(switch, actor_on(switch, options=["--wait-for", "web"])) == 0
    assert worker_of(switch, actor_on(switch)) == 1
    assert worker_of(switch, actor_on(switch, "web")) == 1


def test_a_program_avoids_a_busy_worker(start, actor_on):
    switch = start(busy_rate=1e-9)
    busy = actor_on(switch)
    assert worker_of(switch, busy) == 0
    busy.begin("s = socket()\nwhile True: s.getsockname()")
    assert [worker_of(switch, actor_on(switch)) for _ in range(2)] == [1, 1]
