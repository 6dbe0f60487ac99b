"""`run --restart-calls always`: signals fail only the calls that they fail natively, and the tracer does no harm."""

import os
import shutil
import signal
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from appswitch.linux.process import procfs
from appswitch.peer.backlog_waiters import RETRY_INTERVAL
from appswitch.trap.tracer.tracees import Scope
from support.modes import ORDINARY
from support.needs import need
from support.program import wait_until
from system.generators.signalling import Signalled, stopped, workers_of
from system.generators.under import KERNEL, SECCOMP, Actors, Generator, GeneratorSwitch, tracer_of

pytestmark = pytest.mark.slow

ALWAYS = ("--restart-calls", "always")
#: Makes Yama admit the descendants of a process as debuggers.
PR_SET_PTRACER = 0x59616D61
#: The calls that do not wait natively, with their results.
IMMEDIATE = {
    **dict.fromkeys(("bind", "listen", "getsockname", "setsockopt", "ioctl", "epoll_create"), "ok"),
    **dict.fromkeys(("connect", "connect_unix", "accept_queued"), "ok"),
    "connect_nonblocking": "EINPROGRESS",
    "accept_nonblocking": "EAGAIN",
}
WAITING = ("accept", "accept_unix", "connect_unix_full", "connect_full")


@pytest.fixture(scope="module")
def each_generator() -> Generator:
    return SECCOMP


@pytest.fixture
def generator() -> Generator:
    return SECCOMP


@pytest.mark.extended
def test_calls_that_do_not_wait_are_restarted(shared: GeneratorSwitch, python: str) -> None:
    traced = Signalled(shared, python, *ALWAYS)
    assert {call: traced.signal_before_the_answer(call) for call in IMMEDIATE} == IMMEDIATE
    untraced = Signalled(shared, python, "--restart-calls", "never")
    assert {untraced.signal_before_the_answer(call) for call in IMMEDIATE} == {"EINTR"}
    assert tracer_of(untraced.pid) == 0


@pytest.mark.parametrize("transport", ["tcp", "unix"])
def test_calls_that_wait_stay_interruptible(shared: GeneratorSwitch, python: str, transport: str) -> None:
    traced = Signalled(shared, python, *ALWAYS, "--transport", transport)
    assert traced.signal_before_the_answer("accept") == "EINTR"
    assert {call: traced.signal_while_waiting(call) for call in WAITING} == dict.fromkeys(WAITING, "EINTR")
    assert traced.call("send_on_last") in ("ok", "EAGAIN")  # the interrupted connect() continues in the background


def test_an_ignored_signal_does_not_give_a_connect_the_eintr_of_an_earlier_one(
    shared: GeneratorSwitch, python: str
) -> None:
    traced = Signalled(shared, python, *ALWAYS, "--transport", "tcp")
    assert traced.signal_while_waiting("connect_shared_full") == "EINTR"
    assert traced.signal_before_the_answer("connect_again_timed", signal.SIGCHLD) == "EALREADY"


def test_a_connect_stays_interruptible_if_the_tracer_is_slow(shared: GeneratorSwitch, python: str) -> None:
    traced = Signalled(shared, python, *ALWAYS, "--transport", "tcp")
    traced.prepare("connect_full")
    traced.begin()
    traced.await_blocked()
    shared.check(["true"], status=0)  # this start waits for the same worker
    with stopped(tracer_of(traced.pid)):
        traced.interrupt()
        time.sleep(2 * RETRY_INTERVAL)  # the worker's retry finds the call gone, which shows nowhere
    assert traced.result() == "EINTR"


@pytest.mark.extended
def test_ignored_signals_neither_fail_a_call_nor_keep_it_waiting(shared: GeneratorSwitch, python: str) -> None:
    traced = Signalled(shared, python, *ALWAYS)
    assert traced.ignored_signals_during("epoll_wait") == "EINTR"  # an event loop then computes the time that is left
    assert traced.ignored_signals_during("accept_timed") == "EAGAIN"


@pytest.mark.extended
@pytest.mark.parametrize("generator", [KERNEL], ids=str)
def test_the_kernel_generator(switch: GeneratorSwitch, python: str) -> None:
    traced = Signalled(switch, python, *ALWAYS)
    assert [traced.signal_before_the_answer(call) for call in ("udp_socket", "bind", "listen")] == ["ok"] * 3
    assert traced.signal_while_waiting("accept") == "EINTR"
    switch.check([need("strace"), "true"], options=ALWAYS, status=0)


def test_threads_job_control_and_exit_codes(shared: GeneratorSwitch, actor: Actors) -> None:
    program = actor("self", options=ALWAYS)
    program("listener = listen(80, backlog=64); address = (gethostbyname('self'), 80)")
    assert program("many_threads(listener, address)") == [40, True]
    assert program("fork_and_exec(listener, address)") == [3, [0, 0, 0]]
    assert program("signal_in_accept(listener, address, restart=True)") == "ok"
    assert program("job_control(listener, address)") == [
        *("SIGSTOP", "stays stopped", [True, "1"]),
        *("SIGTSTP", "stays stopped", [True, "1"]),
        -signal.SIGTERM,
    ]
    assert program("storm(listener, address, 40)") == [40, True]
    shared.check(["sh", "-c", "exit 9"], options=ALWAYS, status=9)
    shared.check(["sh", "-c", "kill -USR1 $$"], options=ALWAYS, status=-signal.SIGUSR1)


def test_a_fault_kills_the_first_process_of_a_pid_namespace(
    shared: GeneratorSwitch, c_program: Callable[..., Path]
) -> None:
    command = [need("unshare"), "-Urpf", "--kill-child", c_program("leaky"), "crash"]
    shared.check(command, options=ALWAYS, status=-signal.SIGSEGV)


def test_set_user_id_files_work_as_without_a_tracer(shared: GeneratorSwitch) -> None:
    copy = Path(shutil.copy("/usr/bin/id", shared.work))
    copy.chmod(0o4755)
    command = [copy, "-u"]
    if shared.mode.program_owner.uid == 0:
        shared.work.chmod(0o755)
        command = ["setpriv", f"--reuid={ORDINARY.uid}", "env", *command]
    assert shared.check(command, options=ALWAYS, status=0).stdout == shared.check(command, status=0).stdout


@pytest.mark.extended
def test_the_program_can_start_debuggers(shared: GeneratorSwitch, c_program: Callable[..., Path]) -> None:
    leaky = c_program("leaky", "-fsanitize=leak")
    for prefix in ([], [need("unshare"), "-Urpf", "--mount-proc", "sh", "-c", '"$@"; exit', "sh"]):
        assert "detected memory leaks" in shared.check([*prefix, leaky], options=ALWAYS).stderr
        assert "exited with 0" in shared.check([*prefix, need("strace"), "-f", "true"], options=ALWAYS).stderr
    assert "exited normally" in shared.check([need("gdb"), "-batch", "-ex", "run", "true"], options=ALWAYS).stdout


@pytest.mark.extended
def test_the_tracer_returns_when_a_debugger_has_exited(shared: GeneratorSwitch, actor: Actors) -> None:
    program = actor(options=ALWAYS)
    tracer = tracer_of(program.pid)
    program("import ctypes, subprocess")
    program(f"ctypes.CDLL(None).prctl({PR_SET_PTRACER}, {program.pid}, 0, 0, 0)")
    debugger = program(f"subprocess.Popen([{str(need('strace'))!r}, '-o/dev/null', '-p{program.pid}']).pid")
    wait_until(lambda: tracer_of(program.pid) == debugger, shared.describe)
    child = program("(child := subprocess.Popen(['cat'], stdin=subprocess.PIPE)).pid")
    assert tracer_of(child) == 0
    os.kill(debugger, signal.SIGKILL)
    wait_until(lambda: tracer_of(program.pid) == tracer_of(child) == tracer, shared.describe)


def test_a_start_under_a_debugger_is_refused(shared: GeneratorSwitch) -> None:
    line = [need("strace"), "-o", os.devnull, *shared.command_line(["true"], options=ALWAYS)]
    program = shared.start(line, "strace", shared.mode.program_owner)
    assert program.wait() == 125
    assert "run it without a debugger" in program.errors()


@pytest.mark.security
def test_a_tracer_attaches_only_to_its_users_processes_in_its_namespace(actor: Actors) -> None:
    pid = actor().pid
    scope = Scope(procfs.network_namespace(pid), os.stat(f"/proc/{pid}").st_uid, lambda _: True)
    assert scope.allows(pid)
    assert scope.processes() == [pid]
    assert not scope._replace(uid=scope.uid + 1).allows(pid)
    assert not scope._replace(uid=0).allows(os.getpid())


def test_a_killed_tracer_is_replaced_and_a_stopped_one_resumes(shared: GeneratorSwitch, python: str) -> None:
    traced = Signalled(shared, python, *ALWAYS)
    for is_killed in (True, False):
        traced.prepare("accept")
        traced.begin()
        traced.await_blocked()
        tracer = wait_until(lambda: tracer_of(traced.pid), shared.describe)
        os.kill(tracer, signal.SIGSTOP)
        traced.interrupt()
        if is_killed:
            os.kill(tracer, signal.SIGKILL)
        assert traced.result() == "EINTR"
        tracer = wait_until(lambda: tracer_of(traced.pid), shared.describe)
        assert traced.signal_before_the_answer("bind") == "ok"
    traced.program.terminate()
    wait_until(lambda: not procfs.command(tracer), lambda: "the tracer outlives its program")


@pytest.mark.extended
def test_restarts_of_the_switch(switch: GeneratorSwitch, python: str) -> None:
    traced = Signalled(switch, python, *ALWAYS)
    restarts = (
        lambda: os.kill(*workers_of(switch), signal.SIGKILL),
        lambda: switch.up("--upgrade"),
        lambda: (switch.control("down", "--force", status=0), switch.up()),
    )
    for restart in restarts:
        traced.prepare("accept")
        traced.begin()
        wait_until(switch.parked, switch.describe)
        restart()
        for row in switch.wait_service("signalled"):
            connect = f"import socket; socket.create_connection(('localhost', {row['port']}))"
            switch.check([python, "-ISc", connect], name="signalled", status=0)
        assert traced.result() == "ok"
        assert traced.signal_before_the_answer("connect_unix") == "ok"
