"""A worker stops gathering a program's threads on its own processor while they compute between their calls."""

import re
import subprocess
from pathlib import Path

import pytest

from support import modes, needs
from support.program import wait_until

pytestmark = pytest.mark.extended

#: Three processes share one processor. They compute between their calls for as long as the file exists.
PROGRAM = """
import os, socket, sys, time
listener = socket.create_server(("0.0.0.0", 80))
os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
os.fork() and os.fork()
while True:
    listener.getsockname()
    deadline = time.thread_time() + 0.0005 * os.access(sys.argv[1], os.F_OK)
    while time.thread_time() < deadline:
        pass
"""


@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str)
def test_wake_ups_follow_the_programs_behavior(switch, python, public, tmp_path):
    needs.need("strace")
    computes, log = public / "computes", tmp_path / "strace"
    (worker,) = (row["pid"] for row in switch.ask("status")["processes"] if row["role"].startswith("worker"))

    def settings():
        return re.findall(r"ioctl\(\w+, 0x40082104, (\w+)\)", log.read_text())  # SECCOMP_IOCTL_NOTIF_SET_FLAGS

    with subprocess.Popen(["strace", "-qq", "-etrace=ioctl", "-eraw=ioctl", "-o", log, f"-p{worker}"]) as tracer:
        try:
            wait_until(lambda: f"TracerPid:\t{tracer.pid}\n" in Path(f"/proc/{worker}/status").read_text(), str)
            computes.touch()
            program = switch.run([python, "-c", PROGRAM, str(computes)], name="web")
            wait_until(lambda: settings()[-1:] == ["0"], lambda: f"ordinary wake-ups: {settings()} {program}")
            computes.unlink()
            wait_until(lambda: settings()[-1] == "0x1", lambda: f"synchronous wake-ups: {settings()} {program}")
        finally:
            tracer.terminate()
