"""What is typed into a foreground `appswitch app up`, or into `app attach`, reaches a part's debugger."""

import os
import pty
import select
import shutil
import subprocess
import termios
from pathlib import Path

import pytest

from support.program import DEADLINE, wait_until
from system.app.fixtures import folder_on, own_host

pytestmark = pytest.mark.extended

__all__ = ["folder_on", "own_host"]

PARTS = """
    [web]
    run = "exec sed -u s/^/got:/"
    ready = "start"
    [worker]
    run = "trap '' TERM; until [ -e gate ]; do sleep 0.05; done; PYTHON -c 'breakpoint()'"
    ready = "start"
"""
#: A shell's job control: starts a job in the background, and brings it to the foreground after reading a line.
SHELL = """
import fcntl, os, subprocess, sys, termios
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
job = subprocess.Popen(sys.argv[1:], process_group=0)
os.read(os.open("fg", os.O_RDONLY), 1)
print("shell:" + input(), flush=True)
os.tcsetpgrp(0, job.pid)
sys.exit(job.wait())
"""


def reader_of(terminal):
    """Return a function that reads a terminal's output up to and including some text."""
    text = b""

    def expect(wanted):
        nonlocal text
        while wanted not in text:
            assert select.select([terminal], [], [], DEADLINE)[0], text
            text += os.read(terminal, 65536)
        text = text.partition(wanted)[2]

    return expect


def test_typed_lines_reach_the_prompt_or_else_web_and_only_from_the_foreground(folder_on, own_host, python):
    shop = folder_on(own_host, "typed", PARTS.replace("PYTHON", str(python)))
    os.mkfifo(shop.path / "fg")
    ours, terminal = pty.openpty()
    mode, expect = termios.tcgetattr(terminal), reader_of(ours)
    with open(ours, "wb", buffering=0) as keys, open(terminal, "rb"):
        keys.write(b"for the shell\n")
        session = {"stdin": terminal, "stdout": terminal, "process_group": None, "start_new_session": True}
        up = shop.start("up", under=[python, "-c", SHELL], env={"NO_COLOR": "1"}, **session)
        expect(b"worker * ready")
        (shop.path / "fg").write_text(".")
        expect(b"shell:for the shell")
        keys.write(b"\x04" + "é\n".encode())  # Ctrl-D does not end the input
        expect("web    | got:é".encode())
        (shop.path / "gate").touch()
        expect(b"worker | (Pdb)")
        keys.write(b"6 * 7\n")
        expect(b"worker | 42")
        expect(b"worker | (Pdb)")
        keys.write(b"\x03")
        expect(b"BdbQuit")  # the end of its input, rather than SIGKILL
        assert up.wait() == 0, up
        assert termios.tcgetattr(terminal) == mode


def test_attach_shows_a_waiting_prompt_and_detaches_without_stopping(folder_on, own_host, python):
    text = f"""
        [web]
        run = "exec sed -u s/^/got:/"
        ready = "start"
        [worker]
        run = "exec {python} stops_in_pdb.py"
        ready = "start"
    """
    shop = folder_on(own_host, "attached", text)
    shutil.copy(Path(__file__).parent / "src/stops_in_pdb.py", shop.path)
    assert "is not running" in shop.app("attach", status=1).stderr
    shop.app("up", "-d")
    (shop.path / "gate").touch()
    wait_until(lambda: "app attach worker" in shop.ps()["worker"]["detail"], lambda: str(shop.ps()))
    (shop.path / "noise").touch()
    wait_until(lambda: "a request" in shop.app("logs").stdout, lambda: "the line after the prompt")
    before = shop.ps()

    def piped(lines, *words):
        program = shop.start("attach", *words, stdin=subprocess.PIPE)
        program.stdin.write(lines)
        program.stdin.flush()
        return program

    for leave, command, result in ((b"\x03", b"answer + 1\n", b"| 42"), (b"\x04", b"answer += 2; answer\n", b"| 43")):
        ours, terminal = pty.openpty()
        expect = reader_of(ours)
        with open(ours, "wb", buffering=0) as keys, open(terminal, "rb"):
            session = {"stdin": terminal, "stdout": terminal, "process_group": None}
            attach = shop.start("attach", under=["setsid", "--ctty"], env={"NO_COLOR": "1"}, **session)
            expect(b"worker | (Pdb)")
            keys.write(command)
            expect(result)
            expect(b"worker | (Pdb)")
            keys.write(leave)
            assert (attach.wait(), "keeps running" in attach.errors()) == (0, True), attach
    assert shop.ps() == before

    for lines, words, wanted in ((b"hello\n", ["web"], "got:hello"), (b"continue\n", [], "went on with 43")):
        attach = piped(lines, *words)
        wait_until(lambda attach=attach, wanted=wanted: wanted in attach.output(), attach.__str__)
        attach.stdin.close()
        assert attach.wait() == 0
    assert [(row["state"], row["detail"]) for row in shop.ps().values()] == [("ready", "")] * 2
