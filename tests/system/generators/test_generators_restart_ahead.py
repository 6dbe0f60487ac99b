"""`run --restart-calls auto` traces a process that handles the signals of children or timers before a call fails."""

import os
import shutil
import signal
import subprocess
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from appswitch.linux import features
from appswitch.linux.process import procfs
from support.constants import environment_with
from support.modes import MODES, Person
from support.needs import need, sandboxes
from support.program import Program, wait_until
from support.switch import Switch
from system.generators.signalling import SOURCES, Signalled, stopped, workers_of
from system.generators.under import KERNEL, SECCOMP, Generator, GeneratorSwitch, tracer_of, tracers_for

pytestmark = pytest.mark.slow

NEVER = ("--restart-calls", "never")


@pytest.fixture(scope="module")
def each_generator() -> Generator:
    return SECCOMP


@pytest.fixture
def generator() -> Generator:
    return SECCOMP


@pytest.fixture(scope="module")
def handling(c_program: Callable[..., Path]) -> Path:
    return c_program("handling")


def start(switch: Switch, *command: str | Path, **run: Any) -> Program:
    program = switch.run(command, stdin=subprocess.PIPE, **run)
    program.wait_output("ready")
    return program


def send_line(program: Program) -> None:
    program.stdin.write(b"\n")
    program.stdin.flush()


def supervisor_of(switch: Switch) -> int:
    return next(each["pid"] for each in switch.ask("status")["processes"] if each["role"] == "supervisor")


def await_verdict(switch: Switch, pid: int) -> None:
    """Return once the tracer has decided to keep a process. Before that, it may be there only to examine it."""
    wait_until(lambda: f"process {pid} of program" in switch.cli("logs"), switch.describe)


@pytest.mark.extended
@pytest.mark.parametrize("without", ["", features.WAIT_KILLABLE])
def test_ruby_loses_no_request_to_its_children(new_switch: Callable[..., Switch], without: str) -> None:
    switch = new_switch(env={features.ENVIRONMENT: without})
    switch.up()
    (switch.work / "index.html").write_text("hello")
    switch.run([need("busybox"), "httpd", "-f", "-p", "80"], name="web", ip="100.64.9.1")
    switch.wait_service("web", 80)
    script = [need("ruby"), shutil.copy(SOURCES / "spawning.rb", switch.work), "http://100.64.9.1/"]
    for _ in range(3):
        result = switch.check([*script, "100"], status=0)
        assert int(result.stdout) == 0, result.stderr
    if without:  # otherwise, failures without a tracer are too rare to wait for
        wait_until(lambda: int(switch.check([*script, "100"], options=NEVER, status=0).stdout), lambda: "a failure")


def test_the_first_signal_fails_no_call(shared: GeneratorSwitch, python: str) -> None:
    program = Signalled(shared, python)
    program.call("getsockname")
    await_verdict(shared, program.pid)
    assert program.signal_before_the_answer("bind") == "ok"
    assert program.signal_while_waiting("accept") == "EINTR"
    untraced = Signalled(shared, python, *NEVER)
    assert untraced.signal_before_the_answer("bind") == "EINTR"
    assert not tracers_for(untraced.pid)


def parent_of_resolver(switch: Switch, handling: str | Path, **run: Any) -> str:
    program = start(switch, handling, "plain", "resolver", **run)
    send_line(program)
    return program.wait_output(r"the parent is (\w+)")[1]


def test_a_parent_is_traced_before_its_resolver_can_exit(shared: GeneratorSwitch, handling: Path) -> None:
    assert parent_of_resolver(shared, handling) == "traced"
    assert parent_of_resolver(shared, handling, options=NEVER) == "untraced"


def test_a_caller_in_a_sandbox_is_traced(appswitch_command: Callable[[Person], Path], handling: Path) -> None:
    sandboxes()
    with closing(Switch(MODES[1], appswitch_command)) as switch:
        switch.up()
        project = switch.work / "project"
        project.mkdir()
        switch.mode.program_owner.give(project)
        program = start(switch, shutil.copy(handling, project), "plain", "caller", options=["--sandbox"], cwd=project)
        send_line(program)
        await_verdict(switch, program.pid_in_sandbox())
        assert program.wait_output(r"call gives (.*)\n")[1] == "0, and blocks only SIGUSR1"


def test_a_signal_fails_no_call_while_the_tracer_starts(shared: GeneratorSwitch, handling: Path) -> None:
    program = start(shared, handling, "plain", "caller")
    with stopped(supervisor_of(shared)):
        send_line(program)
        wait_until(lambda: procfs.is_stopped_by_tracer(program.pid), lambda: str(program))
        program.send_signal(signal.SIGCHLD)
    assert program.wait_output(r"call gives (.*)\n")[1] == "0, and blocks only SIGUSR1"


def test_a_caller_continues_if_no_tracer_comes(shared: GeneratorSwitch, handling: Path) -> None:
    program = start(shared, handling, "plain", "caller")
    with stopped(supervisor_of(shared)):
        send_line(program)
        assert program.wait_output(r"call gives (.*)\n")[1] == "0, and blocks only SIGUSR1"


@pytest.mark.parametrize("generator", [SECCOMP, KERNEL], ids=str)
def test_a_process_is_traced_without_any_call_until_its_exec(switch: GeneratorSwitch, handling: Path) -> None:
    program = start(switch, handling, "plain", "exec")
    await_verdict(switch, program.pid)
    assert tracer_of(program.pid)
    send_line(program)
    wait_until(lambda: not tracers_for(program.pid), lambda: "the tracer's exit")
    assert (procfs.process_name(program.pid), tracer_of(program.pid)) == ("cat", 0)
    assert "has died" not in switch.cli("logs")


def test_a_new_program_is_scanned_although_others_have_used_up_the_share(
    appswitch_command: Callable[[Person], Path], handling: Path
) -> None:
    constants = {"trap.signals.handler_search._SHARE": 1e-7, "trap.signals.handler_search._START_CREDIT": 0.2}
    with closing(Switch(MODES[0], appswitch_command)) as switch:
        switch.up("--workers", "1", env=environment_with(switch.work, constants))
        for _ in range(2):
            await_verdict(switch, start(switch, handling, "plain", "exec").pid)


def test_a_shell_stays_untraced_while_its_child_is_traced(shared: GeneratorSwitch, handling: Path) -> None:
    for shell in (["dash"], ["bash"], [need("zsh"), "-f"], [need("busybox"), "sh"]):
        program = start(shared, *shell, "-c", f"{handling} plain idle; true")
        [child] = procfs.children(program.pid)
        await_verdict(shared, child)
        assert tracer_of(program.pid) == 0, shell


def test_nginx_stays_untraced(shared: GeneratorSwitch, handling: Path) -> None:
    settings = "daemon off; pid nginx.pid; error_log stderr; events {}"
    paths = "".join(f"{kind}_temp_path .;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    server = f"http {{ access_log off; {paths} server {{ listen 80; return 200; }} }}"
    folder = shared.work / "nginx"
    folder.mkdir()
    shared.mode.program_owner.give(folder)
    (folder / "nginx.conf").write_text(f"user root; {settings} {server}")
    command = [need("nginx"), "-e", "stderr", "-p", folder, "-c", "nginx.conf"]
    # Without the epoll reader, nginx would get the trap of epoll_ctl(), and a tracer for that.
    has_reader = shared.ask("status")["epoll_reader"]["in_use"]
    nginx = shared.run(command, name="nginx", options=[] if has_reader else ["--trap-epoll=never"])
    shared.wait_service("nginx", 80)
    shared.check(["curl", "-sSf", "http://nginx/"], status=0)
    await_verdict(shared, start(shared, handling, "plain", "idle").pid)  # nginx would have come first
    assert {tracer_of(pid) for pid in (nginx.pid, *procfs.children(nginx.pid))} == {0}
    assert not tracers_for(nginx.pid)


def test_a_process_with_sa_restart_is_released(shared: GeneratorSwitch, handling: Path) -> None:
    program = start(shared, handling, "restart", "idle")
    wait_until(lambda: tracers_for(program.pid), lambda: "a tracer")
    wait_until(lambda: not tracers_for(program.pid), lambda: "the tracer's exit")
    assert tracer_of(program.pid) == 0
    send_line(program)
    assert program.wait() == 0


@pytest.mark.parametrize("flags", ["plain", "restart"])
def test_the_examination_disturbs_no_call(shared: GeneratorSwitch, handling: Path, flags: str) -> None:
    writer = start(shared, handling, flags, "write")
    wait_until(lambda: tracers_for(writer.pid), lambda: "a tracer")
    wait_until(lambda: tracer_of(writer.pid) or not tracers_for(writer.pid), lambda: "the examination")
    send_line(writer)
    assert writer.wait_output(r"wrote (-?\d+)")[1] == str(1 << 20)
    assert shared.check([handling, flags, "epoll"], status=0).stdout == "epoll_wait gives 0 after 1 s\n"


def test_a_process_with_its_own_filter_is_not_made_to_call_sigaction(shared: GeneratorSwitch, handling: Path) -> None:
    program = start(shared, handling, "restart", "filter")
    await_verdict(shared, program.pid)
    assert "its own seccomp filter prevents" in shared.cli("inspect", str(program.pid))
    send_line(program)
    assert program.wait() == 0


def test_sigaction_does_not_wait_for_the_worker(shared: GeneratorSwitch, handling: Path) -> None:
    program = start(shared, handling, "plain", "late")
    with stopped(*workers_of(shared)):
        send_line(program)
        assert program.wait() == 0


@pytest.mark.extended
def test_a_traced_process_stays_so_across_an_upgrade_and_a_restart(switch: GeneratorSwitch, python: str) -> None:
    program = Signalled(switch, python)
    program.call("getsockname")
    await_verdict(switch, program.pid)
    switch.up("--upgrade")
    assert program.signal_before_the_answer("bind") == "ok"
    switch.restart()
    assert program.signal_before_the_answer("bind") == "ok"


def test_a_killed_tracer_is_replaced_at_a_later_call(shared: GeneratorSwitch, python: str) -> None:
    program = Signalled(shared, python)
    program.call("getsockname")
    await_verdict(shared, program.pid)
    os.kill(first := tracer_of(program.pid), signal.SIGKILL)
    wait_until(lambda: program.call("getsockname") and tracer_of(program.pid) not in (0, first), shared.describe)
    assert program.signal_before_the_answer("bind") == "ok"
