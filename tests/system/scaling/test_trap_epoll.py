"""`run --trap-epoll` spares a connect the listing of its epoll, and changes no result."""

import json
import os
import signal
import socket
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from appswitch.linux.process import procfs
from appswitch.linux.process.program_processes import status_numbers
from support import modes
from support.needs import need
from support.program import Program, wait_until
from support.switch import Switch

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("mode", [modes.MODES[1]], ids=str)]

#: The address that the tests' network namespace has besides loopback.
OUTSIDE = "192.0.2.2"
TRAP, NO_TRAP = "--trap-epoll", "--trap-epoll=never"
SEED = "20270102"
Scene = Callable[..., list[str]]
with_and_without_core = pytest.mark.parametrize("without", ["", "core"], ids=["core", "python"])


@pytest.fixture
def scene(python: str, public: Path) -> Iterator[Scene]:
    """Return a function that gives the command for a scene of registrations.py."""
    script = public / f"registrations-{os.getpid()}.py"
    script.write_text(Path(__file__).with_name("registrations.py").read_text())
    with socket.create_server((OUTSIDE, 0), backlog=2000) as outside:
        yield lambda name, *arguments: [python, str(script), name, OUTSIDE, str(outside.getsockname()[1]), *arguments]


def started(new_switch: Callable[..., Switch], without: str = "") -> Switch:
    switch = new_switch(env={"APPSWITCH_WITHOUT": without} if without else {})
    switch.up("--workers", "1")
    return switch


def suggestions(switch: Switch) -> list[str]:
    return [line for line in switch.cli("logs").splitlines() if TRAP in line]


@pytest.mark.extended
@with_and_without_core
def test_random_histories_end_as_with_the_listing(
    new_switch: Callable[..., Switch], scene: Scene, without: str
) -> None:
    switch = started(new_switch, without)
    listed, recorded = (
        list(map(json.loads, switch.check(scene("histories", SEED), options=[option], status=0).stdout.splitlines()))
        for option in (NO_TRAP, TRAP)
    )
    assert recorded == listed
    assert sum(any(each["after"]) and each["after"] == each["before"] for each in recorded) > len(recorded) / 2
    assert switch.ask("status")["counters"]["faults"] == 0


@pytest.mark.extended
@with_and_without_core
def test_a_large_epoll_is_listed_only_without_the_trap(
    new_switch: Callable[..., Switch], scene: Scene, without: str
) -> None:
    switch = started(new_switch, without)
    switch.check(scene("large"), name="listed", status=0)
    [suggestion] = suggestions(switch)
    assert "(listed" in suggestion
    assert is_reported_as_slow(switch, scene) is False


def test_the_records_can_be_turned_off(new_switch: Callable[..., Switch], scene: Scene) -> None:
    assert is_reported_as_slow(started(new_switch, "epoll-records"), scene) is True


def is_reported_as_slow(switch: Switch, scene: Scene) -> bool:
    """Run the large scene with the trap, and return whether `status` then names it."""
    command = ["sh", "-c", '"$@" && echo done && exec sleep infinity', "sh", *scene("large")]
    switch.run(command, name="trapped", options=[TRAP]).wait_output("done")
    return any(warning.startswith("trapped may be slow") for warning in switch.ask("status")["warnings"])


def send(program: Program, line: str, answer: str) -> None:
    count = program.output().count(answer)
    program.stdin.write(f"{line}\n".encode())
    program.stdin.flush()
    program.wait_output(f"(?s)(?:{answer}.*){{{count + 1}}}")


def test_calls_that_the_worker_has_not_seen_are_not_lost(new_switch: Callable[..., Switch], scene: Scene) -> None:
    switch = started(new_switch)
    program = switch.run(scene("across"), options=[TRAP], stdin=subprocess.PIPE)
    program.wait_output("registered")
    send(program, "churn", "registered")

    [worker] = (row["pid"] for row in switch.ask("status")["processes"] if row["role"].startswith("worker"))
    os.kill(worker, signal.SIGKILL)
    send(program, "connect", "registered")

    switch.up("--upgrade", "--keep-settings")
    send(program, "connect", "registered")

    switch.control("down", "--force", status=0)
    send(program, "control", "controlled")
    switch.up()
    send(program, "connect", "registered")


@pytest.mark.parametrize(
    "option", ["--generator=seccomp", pytest.param("--generator=ptrace", marks=pytest.mark.extended)]
)
def test_no_signal_makes_the_call_fail(switch: Switch, scene: Scene, option: str) -> None:
    switch.check(scene("signalled"), options=[TRAP, option], status=0)
    trace = switch.check(scene("large"), options=[TRAP, option, "--trace"], status=0).stderr
    assert "EPOLL_CTL_ADD" in trace


def test_what_cannot_work_is_refused(switch: Switch) -> None:
    for options, reason in (
        ([TRAP, "--restart-calls=never"], "a signal could make epoll_ctl() fail"),
        ([TRAP, "--generator=kernel"], "cannot be used with --trap-epoll"),
        ([f"{TRAP}=sometimes"], "takes one of auto, always, never"),
    ):
        assert reason in switch.check(["true"], options=options, status=125).stderr


@pytest.mark.extended
def test_a_sandbox_has_the_trap(switch: Switch, scene: Scene) -> None:
    command = scene("large")
    options = [TRAP, "--sandbox", "--read", command[1], "--egress-allow", f"{OUTSIDE}:{command[4]}", "--trace"]
    (project := switch.work / "project").mkdir()
    switch.mode.program_owner.give(project)
    command = switch.command_line(command, options=options)
    program = switch.start(["env", "-C", str(project), *command], "sandbox", switch.mode.program_owner)
    assert program.wait() == 0, program
    assert "EPOLL_CTL_ADD" in program.errors()


def start_nginx(switch: Switch, name: str, location: str, *options: str) -> Program:
    folder = switch.work / name
    folder.mkdir()
    switch.mode.program_owner.give(folder)
    # With timer_resolution, its worker gets a signal in each of these intervals.
    settings = "user root; daemon off; pid nginx.pid; error_log stderr; timer_resolution 10ms; events {}"
    paths = "".join(f"{kind}_temp_path .;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    server = f"http {{ access_log off; {paths} server {{ listen 80; location / {{ {location} }} }} }}"
    (folder / "nginx.conf").write_text(f"{settings} {server}")
    nginx = switch.run([need("nginx"), "-e", "stderr", "-p", folder, "-c", "nginx.conf"], name=name, options=options)
    switch.wait_service(name, 80)
    return nginx


def has_trap(switch: Switch, name: str) -> bool:
    return "trap epoll on" in " ".join(switch.cli("inspect", name).split())


def test_nginx_gets_the_trap_by_itself_and_survives_its_signals(switch: Switch) -> None:
    start_nginx(switch, "origin", "return 200;", NO_TRAP, "--restart-calls=always")
    proxy = start_nginx(switch, "proxy", "proxy_pass http://origin;")
    plain = start_nginx(switch, "plain", "return 200;", "--restart-calls=never")
    switch.run(["sleep", "infinity"], name="other")
    wait_until(lambda: len(switch.ask("ps")) == 4, switch.describe)
    assert [name for name in ("origin", "proxy", "plain", "other") if has_trap(switch, name)] == ["proxy"]
    assert status_numbers(plain.pid, b"TracerPid:") == [0]

    requests = ["curl", "-sSf", "-H", "Connection: close", "http://proxy/[1-150]"]
    switch.check(requests, status=0)
    [worker] = procfs.children(proxy.pid)
    proxy.send_signal(signal.SIGHUP)
    wait_until(lambda: worker not in procfs.children(proxy.pid), lambda: "the reload")
    proxy.send_signal(signal.SIGUSR1)
    switch.check(requests, status=0)
    proxy.send_signal(signal.SIGQUIT)
    assert proxy.wait() == 0
    assert "failed" not in proxy.errors()
