"""By default workers start on demand and exit when idle, and programs that call each other get different ones."""

import os
import signal
from contextlib import closing

import pytest

from appswitch import __version__
from appswitch.launch import launcher
from appswitch.model.serving import placement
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
from appswitch.switch.supervisor.workers import worker_pool
from appswitch.trap import idle
cpus.usable, idle.IDLE_AFTER = lambda: int(os.environ["CPUS"]), 0.1
placement.BUSY_RATE = float(os.environ["BUSY_RATE"])
worker_pool._LOAD_WINDOW = 1e9
placement.STARTUP_TIME = float(os.environ["STARTUP_TIME"])
"""
#: Appends each request that the supervisor gets to a file.
RECORD_REQUESTS = """
from appswitch.control import validation
def parse(message, parse=validation.parse):
    with open("../requests", "a") as file:
        print(ascii(message), file=file)
    return parse(message)
validation.parse = parse
"""
#: Postpones the removal of exited programs while a file exists.
KEEP_EXITED = """
from appswitch.switch.supervisor.programs.programs import Programs
def remove_batch(self, remove_batch=Programs._remove_batch):
    if os.path.exists("../keep-exited"):
        self._loop.call_later(0.01, self._remove_batch)
    else:
        remove_batch(self)
Programs._remove_batch = remove_batch
"""


@pytest.fixture(scope="module")
def installation(public):
    return install(public / "on-demand", __version__, startup=CHANGES + RECORD_REQUESTS + KEEP_EXITED)


@pytest.fixture
def start(new_switch, installation):
    def start(cpus=2, busy_rate=1e9, startup_time=placement.STARTUP_TIME):
        constants = {"CPUS": str(cpus), "BUSY_RATE": str(busy_rate), "STARTUP_TIME": str(startup_time)}
        switch = new_switch(env={"APPSWITCH_WORKERS": "", **constants})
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


def workers_by_pid(switch):
    with closing(Table(str(switch.run_dir / "table"), readonly=True)) as table:
        return {row["pid"]: row["worker"] for row in table.programs().values()}


def worker_of_process(switch, pid):
    return workers_by_pid(switch)[pid]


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


@pytest.mark.extended
def test_a_worker_stays_until_it_has_delivered_the_connections_of_its_last_program(start, actor_on):
    switch = start(cpus=3)
    server = actor_on(switch, "web")
    server("l = socket(); l.bind(('', 80)); l.listen(0)")
    client = actor_on(switch, options=["--transport", "tcp"])
    client("first = call('web', 80); first.send(b'a')")
    client("s = begin_shared_call('web', 80); events(s); s.send(b'b')")
    other = actor_on(switch)
    assert worker_of(switch, other) == 2
    client.close()
    other.close()
    wait_until(lambda: "worker-2" not in workers(switch), lambda: "the exit of a worker that became idle later")
    assert "worker-1" in workers(switch)
    assert server("[take(l)[0].recv(9).decode() for _ in range(2)]") == ["a", "b"]
    await_workers(switch, 1)


@pytest.mark.extended
def test_a_client_avoids_its_server_beside_a_sleeper(start, actor_on):
    switch = start()
    server = actor_on(switch, "web")
    server("l = listen(80)")
    assert worker_of(switch, server) == 0
    assert [worker_of(switch, actor_on(switch)) for _ in range(2)] == [1, 1]


@pytest.mark.extended
def test_a_client_avoids_the_server_in_its_command_line(start, actor_on):
    switch = start()
    for name in ("web", "db"):
        actor_on(switch, name)("l = listen(80)")
    for url, worker in (("http://Web.appswitch:80/", 1), (f"{switch.services('db')[0]['vip']}:80", 0)):
        client = switch.run(["sh", "-c", "echo up; exec sleep 600", url])
        client.wait_output("up")
        assert worker_of_process(switch, client.pid) == worker


@pytest.mark.extended
@pytest.mark.parametrize("without", ["", "launcher"])
def test_a_client_avoids_the_server_in_its_variables(start, actor_on, without):
    switch = start()
    for name in ("web", "db"):
        actor_on(switch, name)("l = listen(80)")
    address = switch.services("web")[0]["vip"]
    for value, argument, worker in (
        ("http://ann:hunter2@Web.AppSwitch.:80/", "", 1),
        (f"hunter2,{address}:80", "", 1),
        ("/srv/web", "", 0),  # without a hint, it avoids the newer server
        ("webs my-web web.example \udcff", "", 0),
        ("web", "db", 0),
    ):
        variables = {"SERVER": value, "APPSWITCH_WITHOUT": without}
        client = switch.run(["sh", "-c", "echo up; exec sleep 600", argument], env=variables)
        client.wait_output("up")
        assert worker_of_process(switch, client.pid) == worker, value
    if not without and launcher.why_not() is None:
        assert switch.ask("status")["launched"] >= 5
    requests = (switch.base / "requests").read_text()
    assert "'peers': ['web']" in requests
    assert "hunter2" not in requests
    assert "my-web" not in requests


@pytest.mark.extended
def test_a_part_avoids_the_part_that_it_needs(start, actor_on):
    switch = start()
    assert [worker_of(switch, actor_on(switch)) for _ in range(2)] == [0, 1], "a worker that is starting gets no part"
    parts = ["[db]\nrun = 'python3 -m http.server 5432'\n"]
    parts += [f"[{name}]\nrun = 'sleep 600'\nready = 'start'\nneeds = ['db']\n" for name in ("api", "jobs", "mail")]
    (file := switch.work / "app.toml").write_text("name = 'shop'\n" + "".join(parts))
    try:
        switch.cli("app", "up", "-d", "--file", str(file))
        wait_until(lambda: sum(bool(row["part"]) for row in switch.ask("ps")) == len(parts), lambda: "all parts")
        worker = {row["part"]: worker_of_process(switch, row["pid"]) for row in switch.ask("ps")}
    finally:
        switch.cli("app", "down", "--file", str(file))
    assert worker["api"] == worker["jobs"] == worker["mail"] != worker["db"]


@pytest.mark.extended
def test_a_server_avoids_a_client_that_waits_for_it(start, actor_on):
    switch = start()
    assert worker_of(switch, actor_on(switch, options=["--wait-for", "web"])) == 0
    assert worker_of(switch, actor_on(switch)) == 1
    assert worker_of(switch, actor_on(switch, "web")) == 1


@pytest.mark.extended
def test_the_awaited_server_counts_more_than_one_in_the_command_line(start, actor_on):
    switch = start()
    for name in ("app", "store"):
        actor_on(switch, name)("l = listen(80)")
    client = switch.run(["sh", "-c", "echo up; exec sleep 600", "store"], options=["--wait-for", "app"])
    client.wait_output("up")
    assert worker_of_process(switch, client.pid) == 1


@pytest.mark.extended
def test_a_probe_that_has_exited_does_not_count(start, actor_on):
    switch = start(startup_time=1e9)
    for name in ("store", "app"):
        actor_on(switch, name)("l = listen(80)")
    probe = actor_on(switch, "probe", options=["--wait-for", "web"])
    assert worker_of(switch, probe) == 0
    (marker := switch.base / "keep-exited").touch()
    try:
        probe.close()
        assert worker_of(switch, actor_on(switch, "web")) == 0
        assert probe.pid in workers_by_pid(switch)
    finally:
        marker.unlink()


@pytest.mark.extended
def test_a_program_avoids_a_busy_worker(start, actor_on):
    switch = start(busy_rate=10)
    busy = actor_on(switch)
    assert worker_of(switch, busy) == 0
    busy.begin("s = socket()\nwhile True: s.getsockname()")
    assert [worker_of(switch, actor_on(switch)) for _ in range(2)] == [1, 1]
