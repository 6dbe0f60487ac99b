"""Deploys with timeouts, interruptions, other hosts, a sandbox and a real job queue."""

import os
import signal
import time
from functools import partial

import pytest

from appswitch.app.parts.process_tree import STOP_TIMEOUT
from support.needs import need
from support.program import wait_until
from system.app.deploys import API, MIGRATE, MIGRATED_API, progress, rolled, site_on, wait_said
from system.app.fixtures import own_host, roots_host
from system.hosts.conftest import hosts

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

__all__ = ["hosts", "own_host", "roots_host", "site_on"]

SINGLE_API = API.replace("instances = 2\n", "")
JOB = """
import subprocess
def work():
    subprocess.run("echo begin >>steps; while test -e pause; do sleep 0.1; done; echo end >>steps", shell=True)
"""
WRAPPER = """
import os, signal, subprocess
signal.signal(signal.SIGINT, lambda *_: os.system("echo signalled >>steps"))
subprocess.run("echo begin >>steps; until test -e finish; do :; done; echo end >>steps", shell=True)
"""


@pytest.fixture
def site(site_on, own_host):
    return partial(site_on, own_host)


def states(host, name):
    return [row["state"] for row in host.services(name)]


@pytest.mark.extended
def test_one_instance_restarts_under_roots_switch(site_on, roots_host):
    shop = site_on(roots_host, "one", API)
    shop.app("up", "-d")
    shop.write("app.toml", API + 'env = { MODE = "+" }')
    assert progress(shop.app("restart", "api.2").stderr) == rolled("api.2")
    assert (shop.answers(), shop.outdated()) == (["1:a", "2:a+"], ["api.1"])
    assert "api has no instance 3" in shop.app("restart", "api.3", status=1).stderr
    shop.write("app.toml", API)
    assert progress(shop.app("up", "-d").stderr) == rolled("api.2")
    assert shop.outdated() == []


@pytest.mark.extended
def test_only_instances_are_not_drained_and_return_if_their_need_fails(site):
    shop = site("single", SINGLE_API + '[web]\nrun = "SERVE 81"\nready = 81\nneeds = ["api"]')
    shop.app("up", "-d")
    with shop.connection_to(1):
        steps = progress(shop.app("restart").stderr)
    assert steps == ["web stopped", "api stopped", "api started", "api ready", "web started", "web ready"]
    shop.write("release", "broken")
    shop.app("restart", status=1)
    assert shop.wait_state("web", "ready")["outdated"]


@pytest.mark.extended
def test_a_restart_of_named_parts_keeps_a_changed_part_that_they_need(site):
    shop = site("named", '[db]\nrun = "SERVE 81"\n' + MIGRATE + 'needs = ["db"]\n' + API + 'needs = ["migrate"]')
    shop.app("up", "-d")
    database = shop.pids()["db"]
    shop.write(".env", "MODE=+")
    said = shop.app("restart", "api").stderr
    assert progress(said) == ["migrate started", "migrate done", *rolled("api.1", "api.2")]
    assert "outdated, but not named" in said
    assert (shop.pids()["db"], shop.outdated()) == (database, ["db"])
    assert progress(shop.app("up", "-d").stderr) == ["db stopped", "db started", "db ready"]


@pytest.mark.extended
def test_unhealthy_instances_are_replaced_together(site):
    shop = site("unhealthy", API + 'health = "cmd:test -e $MODE"\nhealth-interval = 0.2')
    shop.write("well")
    shop.app("up", "-d", env={"MODE": "well"})
    shop.remove("well")
    for name in ("api.1", "api.2"):
        shop.wait_state(name, "unhealthy")
    steps = progress(shop.app("restart", env={"MODE": "release"}).stderr)
    assert [step.split()[1] for step in steps[:4]] == ["stopped", "stopped", "started", "started"]


@pytest.mark.extended
def test_a_timeout_halts_but_does_not_count_the_drain(site):
    shop = site("timeout", API)
    shop.app("up", "-d")
    shop.write("release", "stuck")
    said = shop.app("restart", "--timeout", "15", status=1).stderr
    assert "api.1 is not ready after 15s" in said
    assert "api.1 | loading stuck" in said
    assert shop.answers() == ["2:a"]
    shop.write("release", "b")
    shop.app("up", "-d")
    with shop.connection_to(2):
        deploy = shop.start("restart", "api.2", "--timeout", "3")
        deploy.wait()  # on a busy machine, the start alone may take too long
    assert progress(deploy.errors())[:4] == rolled("api.2")[:4]


@pytest.mark.extended
def test_an_idle_successor_of_a_server_is_not_ready(site):
    shop = site("idle", API.replace("ready = 80\n", ""))
    shop.app("up", "-d")
    shop.write("release", "stuck")
    deploy = shop.start("restart")
    wait_said(deploy, r"still waiting for it to listen, as the other|api.1 \* ready")
    assert "ready" not in " ".join(progress(deploy.errors()))
    assert shop.outdated() == ["api.2"]
    shop.write("never")
    assert deploy.wait() == 0, deploy


@pytest.mark.extended
@pytest.mark.parametrize("restart", ["no", "always"])
def test_a_late_crash_ends_the_next_drain(site, restart):
    shop = site(f"late-{restart}", API + f'restart = "{restart}"')
    shop.app("up", "-d")
    before = shop.pids()["api.2"]
    shop.write("release", "late")
    with shop.connection_to(2):
        deploy = shop.start("restart")
        wait_said(deploy, r"api.2 \* draining")
        shop.write("release", "broken")
        shop.write("crash")
        assert deploy.wait() == 1
    assert "api.1 | loading" in deploy.errors()
    assert (shop.pids()["api.2"], shop.answers()) == (before, ["2:a"])


@pytest.mark.extended
def test_ctrl_c_halts_after_the_current_instance(site):
    shop = site("interrupted", API)
    shop.app("up", "-d")
    with shop.connection_to(1):
        deploy = shop.start("restart")
        wait_said(deploy, "draining")
        deploy.send_signal(signal.SIGINT)
        assert deploy.wait() == 128 + signal.SIGINT
    shop.wait_state("api.1", "ready")
    assert shop.outdated() == ["api.2"]
    assert progress(shop.app("restart").stderr) == rolled("api.2", "api.1")


@pytest.mark.extended
@pytest.mark.not_in("restart", reason="its set-up begins a deploy")
def test_a_second_deploy_waits_for_the_first(site):
    shop = site("turns", API.replace("exec", "while test -e pause; do sleep 0.1; done; exec"))
    shop.app("up", "-d")
    shop.write("pause")
    first = shop.start("restart", env={"MODE": "1"})
    wait_said(first, "started")
    second = shop.start("restart", env={"MODE": "2"})
    wait_said(second, "waiting, because another command is still deploying")
    shop.remove("pause")
    assert (first.wait(), second.wait()) == (0, 0), f"{first}{second}"
    assert progress(first.errors()) == rolled("api.1", "api.2")
    assert shop.answers() == ["1:a2", "2:a2"]


@pytest.mark.extended
@pytest.mark.parametrize("victim", ["command", "supervisor", "upgrade", "down", "switch"])
@pytest.mark.not_in("secure", reason="has one host")
def test_no_instance_stays_drained(hosts, site_on, victim):
    [host] = hosts(1)
    host.up()
    shop = site_on(host, "shop", API)
    shop.app("up", "-d")
    shop.write("release", "b")
    with shop.connection_to(1):
        deploy = shop.start("restart")
        wait_until(lambda: "stopping" in states(host, "shop"), lambda: f"the drain: {deploy}")
        if victim == "command":
            deploy.kill()
        elif victim == "supervisor":
            os.kill(host.role("supervisor"), signal.SIGKILL)
        elif victim == "upgrade":
            host.cli("up", "--upgrade")
        elif victim == "down":
            host.cli("down", "--force")
            host.up()
        else:
            pids = host.processes()
            for number in (signal.SIGSTOP, signal.SIGKILL):
                for pid in pids:
                    os.kill(pid, number)
            host.up()
    assert deploy.wait() == (-signal.SIGKILL if victim == "command" else 0), deploy
    assert shop.answers() == ["1:b", "2:b"]
    assert states(host, "shop") == ["up", "up"]
    shop.app("down")


@pytest.mark.extended
@pytest.mark.parametrize("removal", ["restart", "down api", "down", "edit", "killed runner"])
def test_an_instance_is_drained_if_another_host_has_one(hosts, site_on, removal):
    lab = hosts(2)
    lab.up()
    here, there = (site_on(host, "shop", API.replace("instances = 2", "instances = 1")) for host in lab)
    here.app("up", "-d", "--only", "api")
    with here.connection_to(1) as client:
        there.app("up", "-d", "--only", "api")
        lab[0].wait_service("shop", 80, count=2)
        if removal == "edit":
            here.write("app.toml", '[other]\nrun = "SERVE 81"')
        if removal == "killed runner":
            os.kill(here.runner(), signal.SIGKILL)
        command = here.start(*{"edit": "up -d --only other", "killed runner": "down"}.get(removal, removal).split())
        wait_until(lambda: "stopping" in states(lab[1], "shop"), lambda: f"the drain: {command}")
    assert client.output().split() == ["holding", "1:a"]
    assert command.wait() == 0, command
    for shop in (here, there):
        shop.app("down")


@pytest.mark.security
def test_a_sandboxed_copy_rolls_from_outside_and_inside(site, own_host):
    shop = site("confined", MIGRATED_API)
    command = str(own_host._command(own_host.mode.program_owner))
    shop.app("up", "-d", "--sandbox", "--read", command, "--pass-env", "EVENTS", "--egress-allow", "a.example")
    inside = ["run", "--", command, "app", "restart"]
    with shop.load() as errors:
        assert progress(shop.app("restart", "api").stderr) == rolled("api.1", "api.2")
        assert progress(shop.app(*inside, "api.2").stderr) == rolled("api.2")
        shop.write("release", "broken")
        assert "api.2 is outdated" in shop.app(*inside, status=1).stderr
        own_host.cli("allow", "confined/api", "--remove", "a.example")
        shop.write("release", "b")
        shop.app(*inside)
    assert errors == []
    assert shop.answers() == ["1:b", "2:b"]
    assert "a.example" not in own_host.cli("allow", "confined/api")


@pytest.mark.extended
def test_no_command_shortens_another_parts_stop(site):
    shop = site("patient", SINGLE_API + '[job]\nrun = "exec SERVE 81"\nready = 81\nenv = { LINGER = 600 }')
    shop.app("up", "-d")
    down = shop.start("down", "job", "--timeout", "1h")
    shop.wait_state("job", "stopping")
    shop.app("down", "api", "--timeout", "0")
    assert shop.ps()["job"]["state"] == "stopping"
    shop.app("down", "job", "--timeout", "0")
    assert down.wait() == 0
    assert "stopped by SIGKILL" in down.errors()


@pytest.mark.extended
def test_a_stop_signal_is_left_to_a_parent_that_is_no_shell(site, python):
    shop = site("wrapped", f'[job]\nrun = "{python} wrapper.py; true"\nstop-signal = "INT"\nstop-timeout = "5m"')
    shop.write("wrapper.py", WRAPPER)
    shop.app("up", "-d")
    shop.wait_in_step()
    down = shop.start("down")
    wait_until(lambda: "signalled" in shop.steps(), lambda: f"the signal: {down}")
    shop.app("ps")  # the runner answers only after it has sent this round's signals
    shop.write("finish")
    assert down.wait() == 0, down
    assert shop.steps() == ["begin", "signalled", "end"]


@pytest.mark.extended
def test_a_step_is_not_ended_by_a_new_name(site):
    shop = site("renamed", MIGRATE)
    shop.write("pause")
    first = shop.start("up", "-d")
    shop.wait_state("migrate", "starting")
    shop.write("app.toml", f'name = "another"\n{MIGRATE}')
    assert "migrate is still running" in shop.app("up", "-d", status=1).stderr
    shop.remove("pause")
    assert first.wait() == 0, first


@pytest.mark.extended
@pytest.mark.not_in("restart", reason="its set-up begins a deploy")
def test_an_rq_worker_finishes_its_job(site):
    rq, redis = need("rq"), need("redis-server")
    text = f'[db]\nrun = "{redis}"\n[worker]\nrun = "{rq} worker"\nneeds = ["db"]\nstop-timeout = "2m"'
    shop = site("queue", text)
    shop.write("jobs.py", JOB)
    shop.write("pause")
    shop.app("up", "-d")
    shop.app("run", "--", rq, "enqueue", "jobs.work")
    shop.wait_in_step()
    deploy = shop.start("restart")
    wait_until(lambda: "warm shut down" in shop.app("logs").stdout.lower(), lambda: "the signal")
    time.sleep(STOP_TIMEOUT + 2)  # the job outlasts the default
    shop.remove("pause")
    assert deploy.wait() == 0, deploy
    assert shop.steps() == ["begin", "end"]
    assert "Job OK" in shop.app("logs", "worker").stdout
    assert "SIGKILL" not in deploy.errors()
