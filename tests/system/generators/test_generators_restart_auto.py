"""`run --restart-calls auto` traces the programs whose calls fail after a signal that it has not foreseen."""

import shutil
import signal
import socket
import subprocess
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from appswitch.linux.arch import NR
from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.signals.failed_calls import FailedCalls
from appswitch.trap.signals.interruptions import Interruptions
from support.needs import need
from support.program import wait_until
from system.generators.signalling import SOURCES, Signalled
from system.generators.under import SECCOMP, Generator, GeneratorSwitch, tracer_of, tracers_for

pytestmark = pytest.mark.slow

SCRIPTS = [("ruby", "spawning.rb"), ("perl", "forking.pl")]


@pytest.fixture(scope="module")
def each_generator() -> Generator:
    return SECCOMP


@pytest.fixture(scope="module")
def url(shared: GeneratorSwitch) -> str:
    (shared.work / "index.html").write_text("hello")
    shared.run([need("busybox"), "httpd", "-f", "-p", "80"], name="web", ip="100.64.9.1")
    shared.wait_service("web", 80)
    return "http://100.64.9.1/"


def interrupted_call(switch: GeneratorSwitch, pid: int) -> str | None:
    [program] = switch.cli("inspect", str(pid), "-o", "json")["programs"]
    return program["interrupted_call"]


def examined_with_sa_restart(switch: GeneratorSwitch, python: str) -> Signalled:
    program = Signalled(switch, python, has_sa_restart=True)
    wait_until(lambda: program.call("getsockname") and tracers_for(program.pid), switch.describe)
    wait_until(lambda: not tracers_for(program.pid), switch.describe)
    return program


@pytest.mark.extended
def test_a_program_is_traced_once_its_calls_have_failed(shared: GeneratorSwitch, python: str) -> None:
    program = examined_with_sa_restart(shared, python)
    program.call("clear_sa_restart")

    def fail_a_call() -> bool:
        program.call("getsockname")
        return program.signal_before_the_answer("bind") == "ok"

    assert not fail_a_call()
    assert tracer_of(program.pid) == 0
    wait_until(fail_a_call, shared.describe)
    assert "since a signal interrupted a call" in shared.cli("inspect", str(program.pid))
    assert "a signal interrupted a call in the program" in shared.cli("inspect", str(program.pid))
    assert "its calls are restarted from now on" in shared.cli("logs")


def test_calls_that_fail_by_a_user_defined_signal_count_too(shared: GeneratorSwitch, python: str) -> None:
    program = Signalled(shared, python, handles_usr1=True)

    def fail_a_call() -> bool:
        program.call("getsockname")
        return program.signal_before_the_answer("bind", signal.SIGUSR1) == "ok"

    assert not fail_a_call()
    wait_until(fail_a_call, shared.describe)


@pytest.mark.extended
def test_a_program_with_sa_restart_is_not_traced(shared: GeneratorSwitch, python: str) -> None:
    program = examined_with_sa_restart(shared, python)
    assert {program.signal_before_the_answer("bind") for _ in range(6)} == {"ok"}
    assert interrupted_call(shared, program.pid) is None


def test_an_interrupted_wait_is_no_failure(shared: GeneratorSwitch, python: str) -> None:
    program = examined_with_sa_restart(shared, python)
    program.call("clear_sa_restart")
    assert {program.signal_while_waiting(call) for call in ("accept", "connect_full", "accept")} == {"EINTR"}
    program.call("bind")
    assert interrupted_call(shared, program.pid) is None


@pytest.mark.extended
def test_go_is_not_traced(shared: GeneratorSwitch, go_program: Callable[[Path], Path]) -> None:
    program = shared.run([go_program(SOURCES / "preempted.go")], stdin=subprocess.PIPE)
    assert program.wait_output(r"(\d+) failed")[1] == "0"
    assert interrupted_call(shared, program.pid) is None
    assert tracer_of(program.pid) == 0


def test_a_received_call_has_failed_if_the_next_is_for_another_socket() -> None:
    interruptions = Interruptions()
    failed_calls = FailedCalls(interruptions)
    reports = []
    failed_calls.watch(lambda tid, name: reports.append(name), lambda tid: True)

    def interrupt_connect(call_id: int, sock: socket.socket) -> None:
        call = Call(call_id, threading.get_native_id(), 0, NR.connect, 0, 0, sock.fileno(), 0, 0, 0, 0, 0)
        failed_calls.on_call(call)
        interruptions.note(call)

    with socket.socket() as sock:
        interrupt_connect(1, sock)
        interrupt_connect(2, sock)
    assert reports == []
    with socket.socket() as sock:  # it has the same number
        interrupt_connect(3, sock)
    assert reports == ["connect()"]


@pytest.mark.extended
@pytest.mark.parametrize(("interpreter", "script"), SCRIPTS)
@pytest.mark.parametrize(("when", "tolerated"), [("always", 0), ("auto", 3)])
def test_scripts_that_start_children(
    shared: GeneratorSwitch, url: str, interpreter: str, script: str, when: str, tolerated: int
) -> None:
    """Perl installs its handler just before its first request, so `auto` can lose some while the tracer starts."""
    command = [need(interpreter), shutil.copy(SOURCES / script, shared.work), url, "300"]
    result = shared.check(command, options=["--restart-calls", when], status=0)
    assert int(result.stdout) <= tolerated, result.stderr
