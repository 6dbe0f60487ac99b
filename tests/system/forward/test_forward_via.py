"""`appswitch forward --via` reaches another host's services through a real sshd."""

import os
import signal
from contextlib import ExitStack, suppress

import pytest

from support.modes import MODES, MYSELF, ORDINARY
from support.program import wait_until
from support.sshd import SshServer
from support.switch import pids_with_environment
from system.forward.machine import await_state, check_tcp_behaviour, connect, greeting

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def ssh(internet, appswitch_command):
    return SshServer(internet[0], appswitch_command(ORDINARY))


def far_ends(host):
    return [row["pid"] for row in host.ask("ps") if row["command"][:2] == ["appswitch", "forward"]]


def end_far_ends(host):
    for pid in far_ends(host):
        with suppress(ProcessLookupError):  # an earlier test's may be exiting
            os.kill(pid, signal.SIGKILL)


def test_one_login_carries_all_connections_and_leaves_nothing(internet, ssh, forward, actor_on):
    staging, laptop = internet
    server = actor_on(staging, "db", tags=["group=$(data)"])
    server("greet(listen(5432, backlog=500), 'db'); listener = listen(7)")
    logins = ssh.logins
    program = forward(laptop, "db:5432", "7007:db:7", "--via=staging", "--tag=group=$(data)", ssh=ssh)
    assert program.output() == "localhost:5432 -> db:5432 via staging\nlocalhost:7007 -> db:7 via staging\n"
    with ExitStack() as stack:
        clients = [stack.enter_context(connect(laptop, 5432)) for _ in range(300)]
        assert {client.recv(2) for client in clients} == {b"db"}
    check_tcp_behaviour(laptop, 7007, server)
    assert greeting(laptop, 5432, user=MYSELF) == "reset"
    assert (ssh.logins, len(far_ends(staging)), laptop.is_up()) == (logins + 1, 1, False)

    program.kill()
    wait_until(
        lambda: not far_ends(staging) and not pids_with_environment(f"APPSWITCH_RUN_DIR={laptop.run_dir}"),
        lambda: "ssh and the far end to exit",
    )


@pytest.mark.extended
def test_a_lost_link_resets_open_connections_and_new_ones_wait(internet, ssh, forward, actor_on):
    staging, laptop = internet
    server = actor_on(staging, "cache")
    server("listener = listen(6379)")
    program = forward(laptop, "cache:6379", "--via=staging", ssh=ssh)
    with connect(laptop, 6379) as client:
        server("sock = take(listener)[0]")
        ssh.process.terminate()
        end_far_ends(staging)
        with pytest.raises(ConnectionResetError):
            client.recv(1)
    program.wait_output("(?s)the link to staging is lost.*Connection refused")
    with connect(laptop, 6379) as client:
        client.sendall(b"early")
        ssh.start()
        assert server("take(listener)[0].recv(5).decode()") == "early"


@pytest.mark.extended
@pytest.mark.parametrize("fixed_ip", ["", 'ip = "10.8.8.9"'])
def test_a_new_login_does_not_wait_for_an_application_that_is_down(internet, ssh, forward, actor_on, python, fixed_ip):
    staging, laptop = internet
    toml = f'name = "shop"\n{fixed_ip}\n[web]\nrun = "{python} -m http.server -b ::1 8000"\nready = 8000'
    (staging.work / "app.toml").write_text(toml)
    actor_on(staging, "other")("greet(listen(7000), 'other')")
    try:
        staging.cli("app", "up", "-d", user=ORDINARY)
        program = forward(laptop, "shop/web:8000", "other:7000", "--via=staging", ssh=ssh)
        staging.cli("app", "down", user=ORDINARY)
        end_far_ends(staging)
        program.wait_output("is lost")
        assert greeting(laptop, 7000) == "other"
        staging.cli("app", "up", "-d", user=ORDINARY)
        with connect(laptop, 8000) as client:
            client.sendall(b"GET / HTTP/1.0\r\n\r\n")
            assert client.recv(12) == b"HTTP/1.0 200"
    finally:
        staging.cli("app", "down", user=ORDINARY)


@pytest.mark.extended
def test_failures_on_the_other_host_are_explained(internet, ssh, forward, actor_on):
    staging, laptop = internet

    def error(*words, host=laptop):
        return forward(host, *words, "--via=staging", ssh=ssh, fails=True).errors()

    actor_on(staging, "guarded", tags=["group=a"])("listener = listen(7000)")
    assert "on staging: unknown name 'gaurded': did you mean 'guarded'?" in error("gaurded:7000")
    assert "guarded:7000 is denied" in error("guarded:7000")
    assert "is this forwarder itself" in error("--name=loop", "loop:7000", host=staging)
    assert "ssh cannot log in" in forward(laptop, "db:7000", "--via=stranger@staging", ssh=ssh, fails=True).errors()
    saved = ssh.command.rename(ssh.folder / "saved")
    try:
        assert "AppSwitch is not installed on staging" in error("db:7000")
        ssh.command.write_text("#!/bin/sh\nexit 2\n")  # as for an unknown command
        ssh.command.chmod(0o755)
        assert "AppSwitch on staging is too old" in error("db:7000")
    finally:
        saved.rename(ssh.command)


@pytest.mark.extended
def test_the_advice_on_tags_lets_the_group_in(hosts, forward, actor_on, appswitch_command):
    staging, laptop = hosts(2, mode=MODES[2])
    staging.up()
    laptop.up()
    actor_on(staging, "db", tags=["group=shop"])("greet(listen(5432), 'staging')")
    ssh = SshServer(staging, appswitch_command(ORDINARY))
    program = forward(laptop, "--name=db", "--tag=group=shop", "db:5432", "--via=staging", ssh=ssh)
    advice = program.wait_output("--tag applies only on staging.*run `appswitch (.*)`")[1]
    await_state(laptop, "db", "up")
    client = actor_on(laptop, "api", tags=["group=shop"])
    assert client("outcome('db', 5432)") == "EACCES"
    laptop.cli(*advice.split(), user=ORDINARY)
    assert client("outcome('db', 5432)") == "staging"


@pytest.mark.security
def test_a_name_for_a_login_serves_only_its_users_programs_on_its_host(hosts, forward, actor_on, appswitch_command):
    staging, laptop, neighbour = lab = hosts(3, mode=MODES[2])
    staging.up()
    laptop.up("--node-interface=eth0")
    neighbour.up("--join", laptop.token())
    lab.await_members([laptop, neighbour])
    (laptop.work / "policy.toml").write_text('default = "allow"\n')
    laptop.cli("policy", "apply", "policy.toml")
    server = actor_on(staging, "db")
    server("stop = greet_by_poll(listen(5432), 'staging')")
    forward(laptop, "--name=db", "db:5432", "--via=staging", ssh=SshServer(staging, appswitch_command(ORDINARY)))
    assert await_state(laptop, "db", "up")["address"] is None

    own = actor_on(laptop, "api")
    assert own("outcome('db', 5432)") == "staging"
    for options in ([], ["--generator=kernel"]):
        assert actor_on(laptop, user=MYSELF, options=options)("outcome('db', 5432)") in ("EACCES", "EPERM")
    assert "set by `appswitch forward`" in laptop.control("tag", "db", "forward.private-", status=1).stderr
    own("listener = listen(80)")
    neighbour.wait_service("api")
    assert not neighbour.services("db")
    assert actor_on(neighbour)("outcome('db', 5432)") == "ECONNREFUSED"

    server("stop()")
    assert own("outcome('db', 5432)") == "ECONNRESET"
    assert "on staging" in await_state(laptop, "db", "unhealthy")["state_reason"]
