"""`appswitch debug` lets a debugger from outside attach to a traced program, for as long as it takes."""

import os
import shutil
import signal
import subprocess
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from appswitch.linux.arch import NR
from appswitch.linux.process import procfs
from support.constants import environment_with
from support.modes import MODES, MYSELF, ORDINARY, Person
from support.needs import need, sandboxes
from support.program import Program, wait_until
from support.switch import Switch
from system.generators.changing import TracedFork, traced_in
from system.generators.under import KERNEL, SECCOMP, Generator, GeneratorSwitch, tracer_of, tracers_for

pytestmark = pytest.mark.slow

Command = Callable[[Person], Path]


@pytest.fixture(scope="module")
def each_generator() -> Generator:
    return SECCOMP


@pytest.fixture(scope="module")
def changing(c_program: Callable[..., Path]) -> Path:
    return c_program("changing", "-pthread")


def gdb(pid: int) -> list[str]:
    return [str(need("gdb")), "-batch", "-nx", "--readnever", "-p", str(pid), "-ex", "info registers"]


def start_debug(switch: Switch, *words: str, user: Person | None = None) -> Program:
    person = user or switch.mode.program_owner
    debug = switch.start([switch.command_line([], user=person)[0], "debug", *words], "debug", person)
    switch.programs.append(debug)
    return debug


def pause(switch: Switch, target: str | int) -> Program:
    debug = start_debug(switch, str(target))
    wait_until(lambda: "a debugger can attach" in debug.errors(), lambda: str(debug))
    return debug


def await_tracing(switch: Switch, fork: TracedFork) -> None:
    """Return once both processes are traced, although neither has made a call."""
    wait_until(lambda: set(traced_in(switch, fork.parent)) == {fork.parent, fork.pid}, switch.describe)


@pytest.mark.parametrize("when", ["auto", "always"])
def test_gdb_attaches_and_tracing_resumes(shared: GeneratorSwitch, changing: Path, when: str) -> None:
    fork = TracedFork(shared, changing, options=["--restart-calls", when])
    alone = shared.start(gdb(fork.pid), "gdb", MYSELF)
    assert alone.wait() == 1
    assert "Operation not permitted" in alone.errors()
    debug = start_debug(shared, str(fork.pid), "--", *gdb(fork.pid), user=shared.mode.switch_owner)
    assert (debug.wait(), "fail with EINTR" in debug.errors()) == (0, True)
    await_tracing(shared, fork)
    assert fork.do("call") == "0"
    assert "has died" not in shared.cli("logs")


def test_the_pause_lasts_until_the_last_command_has_ended(shared: GeneratorSwitch, changing: Path) -> None:
    fork = TracedFork(shared, changing, name="paused")
    debug = pause(shared, "paused")
    assert start_debug(shared, "paused", "--", "sh", "-c", "exit 7").wait() == 7
    fork.send("call")
    assert fork.answer().milliseconds < 1500  # otherwise the worker would hold it for a tracer, for two seconds
    TracedFork(shared, changing)  # that tracer would have come first
    assert (tracer_of(fork.parent), fork.tracers(), tracers_for(fork.parent)) == (0, {0}, [])
    assert "while `appswitch debug` runs" in shared.cli("inspect", "paused")
    debug.kill()
    await_tracing(shared, fork)


def test_tracing_resumes_for_an_idle_daemon(shared: GeneratorSwitch, changing: Path) -> None:
    fork = TracedFork(shared, changing, name="daemon")
    os.kill(fork.parent, signal.SIGKILL)
    wait_until(lambda: procfs.parent(fork.pid) != fork.parent, lambda: "the parent's exit")
    shared.control("debug", "daemon", "--", "true", status=0)
    wait_until(lambda: list(traced_in(shared, "daemon")) == [fork.pid], shared.describe)


def test_ctrl_c_belongs_to_the_debugger(shared: GeneratorSwitch, changing: Path) -> None:
    fork = TracedFork(shared, changing)
    script = "trap 'echo interrupted' INT; echo attached; while :; do sleep 0.05; done"
    debug = start_debug(shared, str(fork.parent), "--", "sh", "-c", script)
    debug.wait_output("attached")
    debug.signal_group(signal.SIGINT)
    debug.wait_output("interrupted")
    assert not traced_in(shared, fork.parent)
    assert debug.terminate() == 128 + signal.SIGTERM


def test_a_blocked_write_does_not_keep_the_tracer(shared: GeneratorSwitch, changing: Path) -> None:
    fork = TracedFork(shared, changing, "write", options=["--restart-calls", "always"])
    fork.await_call(NR.write)
    os.kill(fork.pid, signal.SIGWINCH)  # the tracer now executes the rest of the write
    assert start_debug(shared, str(fork.pid), "--", "true").wait() == 0
    assert 0 < int(fork.answer().result) < 1 << 20  # as when a debugger attaches natively


def test_mistakes_are_explained(shared: GeneratorSwitch) -> None:
    shared.run(["cat"], name="plain", stdin=subprocess.PIPE, options=["--restart-calls", "never"])
    wait_until(lambda: "plain" in shared.cli("ps"), shared.describe)
    for words, status, message in (
        (("plain", "--", "true"), 0, ""),
        (("missing", "--", "true"), 1, "no program 'missing' runs"),
        ((str(os.getpid()), "--", "true"), 1, "no program"),
        (("plain", "gdb", "-p", "1"), 2, "put `--` before"),
        (("plain", "--", "no-such-debugger"), 127, "is not found"),
        (("plain", "--", "/"), 126, "cannot execute"),
        ((), 2, "takes a PROGRAM"),
    ):
        assert message in shared.control("debug", *words, status=status).stderr


@pytest.mark.security
def test_the_ptrace_generator_keeps_its_tracer(shared: GeneratorSwitch) -> None:
    program = shared.run(["sh", "-c", "echo up; exec cat"], stdin=subprocess.PIPE, options=["--generator", "ptrace"])
    program.wait_output("up")
    result = shared.control("debug", str(program.pid), "--", "echo", "ran", status=1)
    assert (result.stdout, "uses the ptrace generator" in result.stderr) == ("", True)
    assert traced_in(shared, program.pid) == {program.pid: "the program uses the ptrace generator"}


@pytest.mark.security
@pytest.mark.skipif(MYSELF.uid != 0, reason="needs root")
def test_only_the_programs_user_may_ask_and_not_from_a_sandbox(appswitch_command: Command, changing: Path) -> None:
    sandboxes()
    with closing(Switch(MODES[2], appswitch_command)) as switch:
        switch.up()
        roots, own = TracedFork(switch, changing, name="roots", user=MYSELF), TracedFork(switch, changing, name="own")
        assert "only that user and root" in switch.control("debug", "roots", user=ORDINARY, status=1).stderr
        project = switch.work / "project"
        project.mkdir()
        ORDINARY.give(project)
        inside = [appswitch_command(ORDINARY), "debug", "own", "--", "true"]
        result = switch.check(inside, options=["--sandbox"], cwd=project, status=1)
        assert "does not work inside a sandbox" in result.stderr
        assert all(tracer_of(fork.pid) for fork in (roots, own))

        command = shutil.copy(changing, project)
        sandboxed = TracedFork(switch, Path(command), name="boxed", options=["--sandbox"], cwd=project)
        pause(switch, "boxed")
        assert not tracer_of(sandboxed.parent)


@pytest.mark.extended
@pytest.mark.parametrize("generator", [SECCOMP, KERNEL], ids=str)
def test_the_pause_outlasts_restarts_of_the_switch(switch: GeneratorSwitch, changing: Path) -> None:
    fork = TracedFork(switch, changing, name="paused")
    debug = pause(switch, "paused")
    for restart in (lambda: switch.up("--upgrade"), switch.restart):
        restart()
        wait_until(lambda: "`appswitch debug` runs" in switch.cli("inspect", "paused"), switch.describe)
        wait_until(lambda: not traced_in(switch, "paused"), switch.describe)
    debug.terminate()
    await_tracing(switch, fork)


@pytest.mark.extended
def test_the_pause_outlasts_the_timeout_of_other_clients(appswitch_command: Command, changing: Path) -> None:
    with closing(Switch(MODES[1], appswitch_command)) as switch:
        switch.up(env=environment_with(switch.work, {"switch.supervisor.control.CLIENT_TIMEOUT": 2.0}))
        TracedFork(switch, changing, name="paused")
        switch.control("debug", "paused", "--", "sleep", "3", status=0)
        assert switch.cli("logs").count("is not traced while it is debugged") == 1
