"""`run --health`, and listeners that are noticed without it."""

import os
import re
import signal
from pathlib import Path

import pytest

from support.program import wait_until
from support.switch import Switch
from system.health.pools import QUICK, Start, await_states, heard, restart, site, taught


@pytest.mark.parametrize("transport", ["auto", pytest.param("unix", marks=pytest.mark.slow)])
def test_unhealthy_instances_are_skipped_unless_all_are_unhealthy(shared: Switch, actor: Start, transport: str) -> None:
    name, options = f"web-{transport}", ["--health", "http:/are you well", "--transport", transport, *QUICK]
    one, two = (site(actor(name, tags=["group=1"], options=options), label) for label in "ab")
    client = taught(actor(tags=["group=1"]))
    await_states(shared, name, "up", "up")
    assert one("site.requests[0]").startswith(f"GET /are%20you%20well HTTP/1.1\r\nHost: {name}\r\n")
    one("site.status = 503")
    await_states(shared, name, "unhealthy", "up", reason="HTTP status 503")
    assert heard(client, name) == ("bbbb", "bbbb")
    assert re.search("unhealthy .*HTTP status 503", shared.cli("services"))
    two("site.status = 500")
    await_states(shared, name, "unhealthy", "unhealthy")
    assert heard(client, name) == ("aabb", "aabb")
    one("site.status = 200")
    await_states(shared, name, "up", "unhealthy")
    assert heard(client, name) == ("aaaa", "aaaa")
    assert shared.ask("denials") == []


@pytest.mark.slow
@pytest.mark.not_in("restart", reason="checks what a worker has learned during the set-up")
def test_a_server_that_refuses_its_name_is_asked_for_localhost(shared: Switch, actor: Start) -> None:
    server = taught(actor("picky", options=["--health", "http:/", *QUICK]))
    server("site = Site('a'); site.status = 503")
    for status in (400, 403):
        server(f"site.refusal = b'HTTP/1.1 {status} No\\r\\n\\r\\n' + bytes(500_000); site.status = {status + 100}")
        await_states(shared, "picky", "unhealthy", reason=f"HTTP status {status + 100}")
    server("site.requests.clear()")
    wait_until(lambda: len(server("site.requests")) >= 3, shared.describe)
    assert all("Host: localhost\r\n" in request for request in server("site.requests"))  # although they fail
    server("site.status = 200")
    await_states(shared, "picky", "up")
    server("site.requests.clear()")
    assert "Host: localhost\r\n" in wait_until(lambda: server("site.requests"), shared.describe)[0]
    server("site.refusal = b'HTTP/1.1 200 OK\\r\\n\\r\\n'; site.status = 404")
    wait_until(lambda: "Host: picky\r\n" in server("site.requests[-1]"), shared.describe)


@pytest.mark.extended
def test_tcp_means_that_the_program_accepts(shared: Switch, actor: Start) -> None:
    server = actor("deaf", options=["--health", "tcp:81", *QUICK])
    server("greet(listen(80), 'a')")
    await_states(shared, "deaf", "unhealthy", reason="it does not listen on port 81")
    server("l = listen(81, backlog=500)")
    await_states(shared, "deaf", "unhealthy", reason="it did not accept within 0.5 s")
    server("greet(l, 'a')")
    await_states(shared, "deaf", "up")
    os.kill(server.pid, signal.SIGSTOP)
    await_states(shared, "deaf", "unhealthy")
    os.kill(server.pid, signal.SIGCONT)
    await_states(shared, "deaf", "up")


RIGHTS = (
    "readlink /proc/self/ns/*; cat /proc/self/cgroup /proc/self/limits; ls /proc/self/fd; "
    "grep -E '^(Uid|Gid|Groups|Cap|NoNew|Seccomp|Umask)' /proc/self/status"
)


@pytest.mark.slow
@pytest.mark.security
def test_a_check_command_has_the_programs_rights_and_ends_with_it(shared: Switch, actor: Start) -> None:
    command = f"cmd:({RIGHTS}) >new; echo $PPID >runner; mv new rights; sleep 1000"
    server = actor("same", options=["--health", command, "--health-timeout", "1000"])
    wait_until((shared.work / "rights").exists, shared.describe)
    assert (shared.work / "rights").read_text() == server(f"subprocess.check_output({RIGHTS!r}, shell=True, text=True)")
    assert server.errno("os.wait()") == "ECHILD"
    assert Path(f"/proc/{int((shared.work / 'runner').read_text())}/comm").read_text() == "appswitch-check\n"
    server.program.kill()
    wait_until(lambda: all(row["name"] != "same" for row in shared.ask("ps")), shared.describe)


@pytest.mark.extended
def test_a_command_reaches_its_own_instance_and_has_a_time_limit(shared: Switch, actor: Start) -> None:
    options = ["--health", "cmd:test -e hang && sleep 1000; curl -fs http://127.0.0.1/", *QUICK]
    one, _ = (site(actor("own", options=options), label) for label in "ab")
    await_states(shared, "own", "up", "up")
    assert one("labels('127.0.0.1', 4)") == "aaaa"
    one("site.status = 500")
    await_states(shared, "own", "unhealthy", "up", reason="the command exited with 22")
    (shared.work / "hang").touch()
    await_states(shared, "own", "unhealthy", "unhealthy", reason="the command did not finish within 0.5 s")
    (shared.work / "hang").unlink()
    await_states(shared, "own", "unhealthy", "up")


@pytest.mark.extended
def test_a_daemon_is_checked_and_stopped(shared: Switch) -> None:
    options = ["--health", "cmd:test ! -e ill", *QUICK]
    shared.check(["busybox", "httpd"], name="daemon", options=options, status=0)
    try:
        await_states(shared, "daemon", "up")
        (shared.work / "ill").touch()
        await_states(shared, "daemon", "unhealthy", reason="the command exited with 1")
    finally:
        assert "ended" in shared.cli("stop", "daemon")


@pytest.mark.extended
def test_an_instance_that_does_not_accept_is_asked_last(switch: Switch, own_actor: Start) -> None:
    switch.cli("down")
    switch.up("--workers", "3")  # the hanging one's worker has nothing to do
    hanging = taught(own_actor("web"))
    hanging("l = listen(80)")
    client = taught(own_actor())
    client("time.sleep(1.2); waiting = call('web', 80)")  # after the sweep that follows listen()
    site(own_actor("web"), "b")
    await_states(switch, "web", "stalled", "up")
    assert client("labels('web', 6)") == "bbbbbb"
    assert "web:80 of program 1 is stalled" in switch.describe()
    restart(switch, "worker-0")
    hanging("take(l)")
    await_states(switch, "web", "up", "up")


@pytest.mark.extended
def test_a_slow_instance_gets_no_more_than_the_others_have_open(shared: Switch, actor: Start) -> None:
    slow, client = actor("slow"), taught(actor())
    slow("l = listen(80, backlog=500)")
    client("waiting = [call('slow', 80) for _ in range(200)]")
    site(actor("slow"), "b")
    slow("threading.Thread(target=lambda: [(take(l), time.sleep(0.3)) for _ in range(200)], daemon=True).start()")
    await_states(shared, "slow", "slow", "up")
    assert client("labels('slow', 6)") == "bbbbbb"


@pytest.mark.extended
def test_states_and_checks_survive_restarts_of_the_switchs_processes(switch: Switch, own_actor: Start) -> None:
    checked = site(own_actor("web", options=["--health", "cmd:test -e well", *QUICK]), "a")
    drained, client = site(own_actor("web"), "b"), taught(own_actor())
    switch.cli("drain", "--pid", str(drained.pid))
    for role in ("worker-0", "supervisor"):
        await_states(switch, "web", "unhealthy", "draining")
        restart(switch, role)
        assert [row["state"] for row in switch.services("web", 80)] == ["unhealthy", "draining"]
        (switch.work / "well").touch()
        await_states(switch, "web", "up", "draining")
        assert heard(client, "web") == ("aaaa", "aaaa")
        (switch.work / "well").unlink()
    client("s = call('web', 80)")
    person = switch.mode.switch_owner
    stop = switch.start([switch.command_line([], user=person)[0], "stop", "--program=1", "--drain=1h"], "stop", person)
    await_states(switch, "web", "stopping", "draining")
    stop.kill()
    restart(switch, "supervisor")
    assert client("get(s)") == "a"
    client("s.close()")
    assert checked.program.wait() == -signal.SIGTERM


@pytest.mark.extended
def test_one_failure_after_a_workers_restart_leaves_an_instance_up(switch: Switch, own_actor: Start) -> None:
    options = ["--health", "http:/", "--health-interval", "0.5", "--health-failures", "99", "--health-successes", "1"]
    server = site(own_actor("web", options=options), "a")
    await_states(switch, "web", "up")
    server("site.status = 503")
    restart(switch, "worker-0")
    server("site.requests.clear()")
    wait_until(lambda: server("len(site.requests)") > 2, lambda: "the new worker's checks")
    assert switch.services("web", 80)[0]["state"] == "up"


@pytest.mark.slow
def test_the_end_of_the_commands_runner_is_reported(shared: Switch, actor: Start) -> None:
    site(actor("orphan", options=["--health", "cmd:echo $PPID >next; mv next its-runner", *QUICK]), "a")
    await_states(shared, "orphan", "up")
    os.kill(int((shared.work / "its-runner").read_text()), signal.SIGKILL)
    reason = "the process that runs the command (appswitch-check) has exited: restart the program"
    await_states(shared, "orphan", "unhealthy", reason=reason)
