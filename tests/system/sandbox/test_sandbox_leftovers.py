"""What happens to a sandbox's other processes when its command exits, and what reaches the user's terminal."""

import contextlib
import fcntl
import os
import pty
import shutil
import signal
from pathlib import Path

import pytest

from appswitch.linux.process import procfs
from support.modes import ORDINARY
from support.program import wait_until
from system.sandbox.laptop import WAYS

pytestmark = pytest.mark.slow

SOURCES = Path(__file__).with_name("src")
KINDS = ("reader", "holder", "daemon", "polite", "nested", "hidden")


class Terminal:
    """A terminal of the user's, which outlasts the commands in it."""

    def __init__(self, laptop, python):
        self._laptop = laptop
        self._python = python
        self.master, self.slave = pty.openpty()
        ORDINARY.give(Path(os.ttyname(self.slave)))
        os.set_blocking(self.master, False)
        self._text = ""

    def start(self, words, *options, way="launcher"):
        way_options, way_env = WAYS[way]
        laptop = self._laptop
        command = laptop.switch.command_line([self._python, *words], options=["--sandbox", *way_options, *options])
        attached = ["sh", "-c", 'exec "$@" >&0 2>&0', "sh", *command]
        return laptop.switch.start(
            attached, "job", ORDINARY, laptop.env | way_env, cwd=laptop.project, stdin=self.slave
        )

    def run(self, kinds, *options, **keywords):
        """Leave processes behind, and return the terminal's text once the monitor has finished."""
        assert self.start(["leave_behind.py", *kinds], *options, **keywords).wait() == 0, self.text()
        wait_until(lambda: not self.companions("appswitch-mon"), lambda: "the monitor's exit")
        return self.text()

    def companions(self, name):
        found = []
        for pid in procfs.processes():
            with contextlib.suppress(OSError):
                if procfs.process_name(pid) == name and os.path.samefile(f"/proc/{pid}/fd/2", self.slave):
                    found.append(pid)
        return found

    def text(self):
        with contextlib.suppress(BlockingIOError):
            while True:
                self._text += os.read(self.master, 4096).decode()
        return self._text


@pytest.fixture
def terminal(laptop, python):
    for name in ("leave_behind.py", "full_screen.py"):
        shutil.copy(SOURCES / name, laptop.project)
    made = Terminal(laptop, python)
    yield made
    for kind in alive(laptop):
        with open(laptop.project / kind) as lock:
            os.unlink(lock.name)  # the process then exits
            fcntl.flock(lock, fcntl.LOCK_SH)
    os.close(made.master)
    os.close(made.slave)


def alive(laptop):
    found = set()
    for kind in KINDS:
        with contextlib.suppress(FileNotFoundError), open(laptop.project / kind) as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                found.add(kind)
    return found


def await_only(laptop, *kinds):
    wait_until(lambda: alive(laptop) == set(kinds), lambda: f"only {kinds}, but there are {alive(laptop)}")


def test_by_default_readers_of_the_terminal_end_and_other_holders_are_named(laptop, terminal, way):
    ended, warning = terminal.run(["reader", "holder", "daemon"], way=way).splitlines()
    await_only(laptop, "holder", "daemon")
    assert f"(pid {(laptop.project / 'reader').read_text()}), which" in ended
    assert "--leftovers keep" in ended
    assert f"(pid {(laptop.project / 'holder').read_text()}), which can still read what you type" in warning


def customize_python(laptop, code):
    """Make the Python of `appswitch run` execute this code at its start."""
    laptop.env["PYTHONPATH"] = str(laptop.file(laptop.top / "site/sitecustomize.py", code).parent)


def test_the_monitor_works_with_a_python_that_lacks_pidfds(laptop, terminal):
    code = "import _signal, os; vars(_signal).pop('pidfd_send_signal', None); vars(os).pop('pidfd_open', None)"
    customize_python(laptop, code)
    assert "--leftovers keep" in terminal.run(["reader"], way="python")
    await_only(laptop)


def test_a_monitor_that_fails_says_so(laptop, terminal):
    customize_python(laptop, "import _signal; _signal.pidfd_send_signal = None")
    assert "appswitch-mon failed unexpectedly (TypeError at processes.py:" in terminal.run(["reader"], way="python")


def test_keep_ends_nothing(laptop, terminal):
    assert terminal.run(["reader"], "--leftovers", "keep") == ""
    assert alive(laptop) == {"reader"}


@pytest.mark.parametrize("way", ["launcher", "ptrace"])
def test_stop_ends_all_of_the_sandbox_and_nothing_else(laptop, terminal, way):
    Path(shutil.copy("/bin/sh", laptop.project / "unreadable-sh")).chmod(0o711)
    namesake = laptop.actor(name="agent")
    unconfined = laptop.actor(sandbox=False, name="agent")
    assert terminal.run(["reader", "nested", "hidden"], "--leftovers", "stop", "--name", "agent", way=way) == ""
    await_only(laptop)
    assert namesake("1 + 1") == unconfined("1 + 1") == 2


def test_stop_sends_sigterm_first(laptop, terminal):
    terminal.run(["polite"], "--leftovers", "stop")
    assert (laptop.project / "terminated").exists()


def test_stop_searches_for_the_processes_where_landlock_cannot_help(laptop, terminal):
    assert "can escape --leftovers stop" in terminal.run(["reader", "nested"], "--leftovers", "stop", "--allow-renames")
    await_only(laptop)


def test_the_program_cannot_end_its_monitor_and_a_killed_command_is_cleaned_up(laptop, terminal):
    laptop.file(laptop.project / "try.py", "import os, leave_behind; os.system(input()); os.kill(os.getpid(), 9)")
    job = terminal.start(["try.py", "daemon"], "--leftovers", "stop")
    [monitor] = wait_until(lambda: terminal.companions("appswitch-mon"), lambda: "the monitor")
    wait_until(lambda: os.readlink(f"/proc/{monitor}/cwd") == "/", lambda: "the monitor's set-up")
    os.kill(monitor, signal.SIGTERM)  # as `pkill -f` would
    os.write(terminal.master, f"kill -9 {monitor}; prlimit -p {monitor} --nofile=0\n".encode())
    assert job.wait() == -9
    assert terminal.text().count("not permitted") == 2
    await_only(laptop)


def test_the_next_sandbox_with_that_home_waits_for_the_clean_up(laptop, terminal):
    for _ in range(2):  # the second daemon would fail to get the first one's lock
        job = terminal.start(["leave_behind.py", "daemon"], "--leftovers", "stop", "--home", "~/agent")
        assert job.wait() == 0, terminal.text()


def test_denials_wait_while_a_full_screen_program_has_the_terminal(terminal):
    job = terminal.start(["full_screen.py"], "--egress-report")
    wait_until(lambda: "drawn" in terminal.text(), terminal.text)
    [reporter] = terminal.companions("appswitch-deny")
    wait_until(lambda: procfs.status(reporter)["State"].strip().startswith("S"), lambda: "an idle reporter")
    os.write(terminal.master, b"q")
    wait_until(lambda: "denied tracker.example" in terminal.text(), terminal.text)
    os.write(terminal.master, b"\n")
    assert job.wait() == 0
    assert terminal.text().startswith("drawnclosed")
