"""To an interactive bash, `run --sandbox` behaves like its command. Each test also runs natively."""

import os
import re
import shutil
import signal
import termios
from pathlib import Path

import pytest

from support.needs import need
from support.program import wait_until
from system.sandbox.shell import PROMPT

pytestmark = pytest.mark.slow

CTRL_C, CTRL_Z = "\x03", "\x1a"


@pytest.fixture(params=["native", "launcher", "python", "own-terminal"])
def run(request, shell):
    """The words before the command."""
    if request.param == "own-terminal":
        return shell.sandbox("--leftovers", "keep")
    return "" if request.param == "native" else shell.sandbox(way=request.param)


@pytest.mark.parametrize("rest", ["", "| env --ignore-signal=INT,RTMIN cat"], ids=["alone", "pipeline"])
def test_each_signal_arrives_once_and_the_job_stops_and_continues(laptop, shell, python, run, rest):
    shutil.copy(Path(__file__).with_name("src") / "report_signals.py", laptop.project)
    shell.type(f"set -o pipefail; {run} {python} -S report_signals.py {rest}\n", r"started\.")
    shell.type("one\n", "read one")
    shell.type(CTRL_C, "got SIGINT")
    shell.resize(30, 99)
    shell.expect("got SIGWINCH")
    os.killpg(shell.job(), signal.SIGRTMIN)  # the kernel would not merge a duplicate of this one
    shell.expect("got SIGRTMIN")
    os.kill(shell.job(), signal.SIGRTMAX)
    shell.expect("got SIGRTMAX")
    shell.type(CTRL_Z, "Stopped")
    assert shell.exit_code() == 128 + signal.SIGTSTP
    shell.type("fg\n", "got SIGCONT")
    shell.type("two\n", "read two")
    shell.type("exit\n")
    assert shell.exit_code() == 7
    assert re.findall(r"got SIG(.*)\.", shell.text) == ["INT", "WINCH 30x99", "RTMIN", "RTMAX", "CONT"]


def test_a_full_screen_program_is_resized_suspended_and_leaves_the_terminal_as_it_was(shell, run):
    modes = termios.tcgetattr(shell.slave)
    shell.type(f"{run} {need('top')} -d 600 -p 1\n", "COMMAND")
    shell.resize(40, 120)
    shell.expect("COMMAND")
    shell.type(CTRL_Z, "Stopped")
    shell.expect(PROMPT)
    shell.type("fg\n", "COMMAND")
    shell.type("q")
    assert shell.exit_code() == 0
    assert termios.tcgetattr(shell.slave) == modes


@pytest.mark.parametrize("inner", ["bash --norc --noediting", "dash"])
def test_a_shell_inside_controls_its_own_jobs_and_returns_the_terminal_to_a_script(laptop, shell, run, inner):
    laptop.script(laptop.project / "script", f'{run} {inner}; echo "left with $?"; read line; echo "script read $line"')
    laptop.script(laptop.project / "job", 'echo "job reads"; exec cat')
    shell.type("./script\n", r"\$ |prompt> ")
    shell.type("PS1=inner'> '; ./job\n", "job reads")
    shell.type(CTRL_Z, r"(?s)Stopped.*inner> ")
    shell.type("fg\n", "job")
    shell.type("again\n", r"again\s+again")
    shell.type(CTRL_C, "inner> ")
    shell.type("exit 3\n", "left with 3")
    shell.type("on\n", "script read on")
    assert shell.exit_code() == 0


def test_ctrl_c_ends_a_script_and_fg_gives_a_running_job_the_terminal(laptop, shell, run):
    laptop.file(laptop.project / "script", f"{run} sh -c 'echo job reads; exec cat'; exit 0")
    shell.type("bash script\n", "job reads")
    shell.type(CTRL_C)
    assert shell.exit_code() == 128 + signal.SIGINT

    laptop.script(laptop.project / "job", 'echo waits; until [ -e go ]; do sleep 0.05; done; read line; echo "[$line]"')
    shell.type(f"{run} ./job &\n", "waits")
    shell.type("fg\n")
    wait_until(lambda: os.tcgetpgrp(shell.master) != shell.bash.pid, lambda: shell.text)
    laptop.file(laptop.project / "go")
    shell.type("typed\n", r"\[typed\]")
    assert shell.exit_code() == 0
