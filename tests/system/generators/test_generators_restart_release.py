"""`run --restart-calls auto` traces a process only while it needs that, and releases it without harm."""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from appswitch.linux.arch import NR, NUMBERS
from appswitch.linux.process import procfs
from support.modes import MODES, MYSELF, Person
from support.needs import need
from support.program import Program, wait_until
from support.switch import Switch
from system.generators.changing import TracedFork, traced_in
from system.generators.signalling import SOURCES, stopped, workers_of
from system.generators.under import KERNEL, SECCOMP, Generator, GeneratorSwitch, tracer_of, tracers_for

pytestmark = pytest.mark.slow

EPOLL_WAITS = [NUMBERS[name] for name in ("epoll_wait", "epoll_pwait") if name in NUMBERS]
HANDLES_SIGCHLD = "it handles SIGCHLD, and is not known to use SA_RESTART"
#: initdb needs a user with an entry in /etc/passwd, and refuses root.
NOBODY = Person(65534, 65534) if MYSELF.uid == 0 else MYSELF


@pytest.fixture(scope="module")
def each_generator() -> Generator:
    return SECCOMP


@pytest.fixture(scope="module")
def changing(c_program: Callable[..., Path]) -> Path:
    return c_program("changing", "-pthread")


def await_reviews(switch: Switch, changing: Path) -> None:
    """Return once each fork that exists now has been reviewed, because a later one was."""
    TracedFork(switch, changing, "restart").await_release()


@pytest.mark.parametrize("change", ["drop", "restart"])
def test_a_fork_is_released_and_its_calls_go_on(shared: GeneratorSwitch, changing: Path, change: str) -> None:
    fork = TracedFork(shared, changing, "threads", change)
    fork.await_release()
    assert [fork.answer().result, fork.answer().result, fork.do("call")] == ["0"] * 3
    assert not fork.unread()
    assert len(procfs.threads(fork.pid)) == 3
    await_reviews(shared, changing)
    assert traced_in(shared, fork.parent) == {fork.parent: HANDLES_SIGCHLD}


@pytest.mark.extended
@pytest.mark.parametrize("generator", [KERNEL], ids=str)
def test_a_fork_of_the_kernel_generator_is_released(switch: GeneratorSwitch, changing: Path) -> None:
    fork = TracedFork(switch, changing, "drop")
    fork.await_release()
    assert traced_in(switch, fork.parent) == {fork.parent: HANDLES_SIGCHLD}


def test_a_fork_that_keeps_the_handler_stays_traced(shared: GeneratorSwitch, changing: Path) -> None:
    fork = TracedFork(shared, changing)
    await_reviews(shared, changing)
    assert traced_in(shared, fork.parent) == dict.fromkeys([fork.parent, fork.pid], HANDLES_SIGCHLD)
    [row] = [line.split(maxsplit=3) for line in shared.cli("inspect", str(fork.parent)).splitlines()[-1:]]
    assert (row[1], row[3]) == (str(fork.pid), HANDLES_SIGCHLD)
    fork.do("drop")
    fork.await_release()


@pytest.mark.parametrize("change", ["drop", "restart"])
def test_a_released_fork_is_traced_again(shared: GeneratorSwitch, changing: Path, change: str) -> None:
    fork = TracedFork(shared, changing, change)
    fork.answer()
    fork.await_release()
    fork.do("plain")
    wait_until(lambda: fork.do("call") and fork.tracers() == {tracer_of(fork.parent)}, shared.describe)
    with stopped(*workers_of(shared)):
        fork.send("call")
        fork.await_call(NR.getsockname)
        os.kill(fork.pid, signal.SIGCHLD)
        wait_until(lambda: not procfs.signal_masks(fork.pid).deliverable, lambda: "the signal stays pending")
    assert fork.answer().result == "0"


def test_a_released_fork_does_not_vouch_for_its_parent(shared: GeneratorSwitch, changing: Path) -> None:
    fork = TracedFork(shared, changing, "restart")
    fork.await_release()
    os.kill(first := tracer_of(fork.parent), signal.SIGKILL)
    shared.control("debug", str(fork.parent), "--", "true", status=0)  # this makes the switch search the program
    wait_until(lambda: tracer_of(fork.parent) not in (0, first), shared.describe)
    assert fork.tracers() == {0}


@pytest.mark.extended
def test_a_late_sa_restart_is_found_at_a_signal(shared: GeneratorSwitch, changing: Path) -> None:
    resetting = TracedFork(shared, changing, "once")
    fork = TracedFork(shared, changing, "sleep 5000", "restart")  # that outlasts the probes that need no signal
    assert [fork.answer().result, fork.answer().result] == ["0", "0"]
    await_reviews(shared, changing)
    assert fork.tracers() != {0}
    resetting.answer()
    with stopped(*workers_of(shared)):  # or the worker would soon make up for a wrong release
        for each in (resetting, fork):
            os.kill(each.pid, signal.SIGCHLD)
        fork.await_release()
        resetting.do("sleep 0")
        assert resetting.tracers() != {0}


@pytest.mark.parametrize(("change", "call", "result"), [("drop", "recv", "EAGAIN"), ("restart", "epoll", "0")])
def test_the_release_prolongs_no_timeout(
    shared: GeneratorSwitch, changing: Path, change: str, call: str, result: str
) -> None:
    """The review that finds the change comes after 3.75 s, near the end of the first wait."""
    fork = TracedFork(shared, changing, "sleep 2800", change, *[f"{call} 1200"] * 60)
    fork.await_release()
    _, _, *answers = [fork.answer() for _ in range(len(fork.unread()) + 1)]
    assert {answer.result for answer in answers} == {result}
    assert all(1200 <= answer.milliseconds < 1900 for answer in answers), answers


@pytest.mark.parametrize("change", ["drop", "restart"])
def test_the_release_waits_for_a_write(shared: GeneratorSwitch, changing: Path, change: str) -> None:
    fork = TracedFork(shared, changing, change, "write")
    fork.answer()
    await_reviews(shared, changing)
    os.kill(fork.parent, signal.SIGUSR1)
    assert fork.answer().result == str(1 << 20)
    fork.await_release()


def test_a_stopped_fork_is_released_and_stays_stopped(shared: GeneratorSwitch, changing: Path) -> None:
    fork = TracedFork(shared, changing, "drop")
    fork.answer()
    os.kill(fork.pid, signal.SIGSTOP)
    fork.await_release()
    wait_until(lambda: procfs.status(fork.pid)["State"].startswith("T"), lambda: "it does not stay stopped")
    os.kill(fork.pid, signal.SIGCONT)
    assert fork.do("call") == "0"


def test_an_event_loop_with_sa_restart_is_released(shared: GeneratorSwitch, python: str) -> None:
    program = shared.run([python, "-IS", shutil.copy(SOURCES / "event_loop.py", shared.work)])
    wait_until(lambda: tracers_for(program.pid), lambda: "a tracer")
    wait_until(lambda: not tracers_for(program.pid), lambda: "the tracer's exit")
    assert (program.returncode, tracer_of(program.pid)) == (None, 0)


def test_an_ignored_signal_ends_only_a_timed_epoll_wait_of_a_process_with_a_handler(
    shared: GeneratorSwitch, changing: Path
) -> None:
    fork = TracedFork(shared, changing, options=["--restart-calls", "always"])
    assert traced_in(shared, fork.parent)[fork.pid] == "the program has --restart-calls always"

    def result_of(command: str, *calls: int) -> str:
        fork.send(command)
        fork.await_call(*calls)
        os.kill(fork.pid, signal.SIGWINCH)
        return fork.answer().result

    assert result_of("epoll 60000", *EPOLL_WAITS) == "EINTR"
    assert result_of("recv 500", NR.recvfrom) == "EAGAIN"
    fork.do("drop")
    assert result_of("epoll 500", *EPOLL_WAITS) == "0"


@pytest.mark.extended
def test_a_debugger_attaches_to_an_idle_worker_of_gunicorn(shared: GeneratorSwitch) -> None:
    master = shared.run([need("gunicorn"), "wsgiref.simple_server:demo_app"])
    wait_until(lambda: "Booting worker" in master.errors(), lambda: str(master))
    # The log names only the first traced process of a program, which can be that worker.
    wait_until(lambda: master.pid in traced_in(shared, master.pid), shared.describe)
    master.send_signal(signal.SIGTTIN)  # one more worker, which is certain to start out traced
    *_, worker = wait_until(lambda: procfs.children(master.pid)[1:], lambda: str(master))
    wait_until(lambda: list(traced_in(shared, master.pid)) == [master.pid], shared.describe)
    assert [can_attach(pid) for pid in (worker, master.pid)] == [True, False]


def can_attach(pid: int) -> bool:
    command = [need("gdb"), "-batch", "-nx", "--readnever", "-p", str(pid), "-ex", "info registers"]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


@pytest.fixture
def postgres(appswitch_command: Callable[[Person], Path]) -> Iterator[tuple[Switch, Program]]:
    if MYSELF.uid != 0:
        pytest.skip("another user for PostgreSQL needs root")
    need("pg_ctlcluster")
    binaries = max(Path("/usr/lib/postgresql").glob("*/bin"))
    with closing(Switch(MODES[2], appswitch_command, {"APPSWITCH_WORKERS": "1"})) as switch:
        switch.up()
        NOBODY.give(switch.work)
        setup = [f"{binaries}/initdb", "-D", "data", "-U", "postgres", "-A", "trust", "--no-sync"]
        assert switch.start(setup, "initdb", NOBODY).wait() == 0
        server = switch.run([binaries / "postgres", "-D", "data", "-k", ""], name="db", user=NOBODY)
        wait_until(lambda: "ready to accept" in server.errors(), lambda: str(server))
        yield switch, server


@pytest.mark.extended
def test_postgresql_needs_no_tracer(postgres: tuple[Switch, Program]) -> None:
    switch, server = postgres
    client = [need("psql"), "-h", "localhost", "-U", "postgres", "-XAtc"]
    session = switch.run([*client[:-1], "-XAt"], name="db", user=NOBODY, stdin=subprocess.PIPE)
    session.stdin.write(b"select pg_backend_pid();\n")
    session.stdin.flush()
    assert can_attach(int(session.wait_output(r"(\d+)\n")[1]))

    with subprocess.Popen([sys.executable, SOURCES / "storm.py", str(server.pid)]) as storm:
        try:
            script = 'for each in $(seq 60); do "$@" || exit; done'
            answers = switch.check(["sh", "-c", script, "sh", *client, "select 1"], name="db", user=NOBODY, status=0)
        finally:
            storm.terminate()
    assert answers.stdout == "1\n" * 60
    assert "Interrupted system call" not in server.errors()
    assert not tracers_for(server.pid)
