"""What happens to a sandbox's other processes when its command exits, and what reaches the user's terminal."""

import contextlib
import fcntl
import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from appswitch.linux.process import procfs
from support.program import wait_until
from system.sandbox.laptop import WAYS

pytestmark = pytest.mark.slow

SOURCES = Path(__file__).with_name("src")
KINDS = ("reader", "daemon", "polite", "nested", "hidden")


@pytest.fixture(autouse=True)
def programs(laptop):
    for name in ("leave_behind.py", "full_screen.py"):
        shutil.copy(SOURCES / name, laptop.project)
    yield
    for kind in alive(laptop):
        with open(laptop.project / kind) as lock:
            os.unlink(lock.name)  # the process then exits
            fcntl.flock(lock, fcntl.LOCK_SH)


def alive(laptop):
    found = set()
    for kind in KINDS:
        with contextlib.suppress(FileNotFoundError), open(laptop.project / kind) as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                found.add(kind)
    return found


def start(laptop, script, *options, way="launcher", **keywords):
    """Start a script that prints "ready", and then reads its input."""
    way_options, way_env = WAYS[way]
    keywords |= {"env": laptop.env | way_env, "cwd": laptop.project, "stdin": subprocess.PIPE}
    words = ["--sandbox", *way_options, *options]
    program = laptop.switch.run(["sh", "-c", f"{script}; echo ready; read line"], options=words, **keywords)
    program.wait_output("ready")
    return program


def test_all_of_the_sandbox_has_ended_when_run_returns_and_nothing_else(laptop, python, way):
    Path(shutil.copy("/bin/sh", laptop.project / "unreadable-sh")).chmod(0o711)
    namesake = laptop.actor(name="agent")
    done = laptop.run(f"{python} -S leave_behind.py daemon polite nested hidden", "--name", "agent", way=way)
    assert (alive(laptop), done.stderr) == (set(), "")
    assert (laptop.project / "terminated").exists(), "SIGTERM comes first"
    assert namesake("1 + 1") == 2


def test_run_dies_as_its_command_does_and_takes_the_sandbox_along_when_it_is_killed(laptop, python, way):
    laptop.run("kill -USR1 $$", status=-signal.SIGUSR1, way=way)
    program = start(laptop, f"{python} -S leave_behind.py daemon; kill -9 1; kill -STOP 1", way=way)
    command = program.pid_in_sandbox()
    os.kill(command, signal.SIGSTOP)
    assert os.WSTOPSIG(os.waitpid(program.pid, os.WUNTRACED)[1]) == signal.SIGSTOP
    os.kill(command, signal.SIGCONT)
    assert os.WIFCONTINUED(os.waitpid(program.pid, os.WCONTINUED)[1])
    assert alive(laptop) == {"daemon"}
    assert program.kill() == -signal.SIGKILL
    wait_until(lambda: not alive(laptop), lambda: "the end of the daemon")


def test_stop_signals_the_command_once(laptop):
    script = "trap 'echo terminated' TERM; sleep 600 & echo ready; until wait; do :; done; read line"
    program = start(laptop, f"{script}; exit 3", name="stopped")
    done = laptop.switch.control("stop", "stopped", "--drain", "0", "--timeout", "2s", status=1)
    assert "has not exited" in done.stderr
    program.stdin.close()
    assert (program.wait(), program.output()) == (3, "ready\nterminated\n")


def test_keep_ends_nothing_but_no_process_reads_the_terminal_afterwards(laptop, shell, python):
    options = ("--leftovers", "keep", "--name", "kept", "--health", "cmd:true")
    shell.type(f"{shell.sandbox(*options)} {python} -S leave_behind.py reader 5<&0\n")
    assert shell.exit_code() == 0
    wait_until((laptop.project / "read").exists, lambda: "the end of the reader's input")
    assert ((laptop.project / "read").read_text(), alive(laptop)) == ("", {"reader"})
    os.unlink(laptop.project / "reader")
    wait_until(lambda: all(row["name"] != "kept" for row in laptop.switch.ask("ps")), laptop.switch.describe)


def test_killing_a_run_that_keeps_its_leftovers_ends_only_the_command(laptop, python):
    program = start(laptop, f"{python} -S leave_behind.py daemon", "--leftovers", "keep")
    command = program.pid_in_sandbox()
    program.kill()
    wait_until(lambda: not procfs.process_name(command), lambda: "the end of the command")
    assert alive(laptop) == {"daemon"}


def test_denials_wait_while_a_full_screen_program_has_the_terminal(shell, python):
    def is_reporter(pid):
        with contextlib.suppress(OSError):
            return procfs.process_name(pid) == "appswitch-deny" and os.path.samefile(f"/proc/{pid}/fd/2", shell.slave)

    shell.type(f"{shell.sandbox('--egress-report')} {python} full_screen.py\n", "drawn")
    [reporter] = filter(is_reporter, procfs.processes())
    wait_until(lambda: procfs.status(reporter)["State"].strip().startswith("S"), lambda: "an idle reporter")
    shell.type("q", "denied tracker.example")
    shell.type("\n")
    assert shell.exit_code() == 0
    assert "drawnclosed" in shell.text
