"""What is typed into a foreground `appswitch app up` reaches a part's debugger."""

import os
import pty
import select
import termios

import pytest

from support.program import DEADLINE
from system.app.fixtures import folder_on, own_host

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


@pytest.mark.slow
def test_typed_lines_reach_the_prompt_or_else_web_and_only_from_the_foreground(folder_on, own_host, python):
    shop = folder_on(own_host, "typed", PARTS.replace("PYTHON", str(python)))
    os.mkfifo(shop.path / "fg")
    ours, terminal = pty.openpty()
    mode, text = termios.tcgetattr(terminal), b""

    def expect(wanted):
        nonlocal text
        while wanted not in text:
            assert select.select([ours], [], [], DEADLINE)[0], text
            text += os.read(ours, 65536)
        text = text.partition(wanted)[2]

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
