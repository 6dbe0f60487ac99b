"""Runs a command, and leaves none of its processes behind: `reaper.py COMMAND...`.

Standard input is a pipe from the runner. It closes when the runner is interrupted or killed. The command then gets
SIGINT, so that its tests can remove their mounts, containers and files. This process adopts the command's orphans, and
so finds the daemons that remain in the end.
"""

import contextlib
import ctypes
import os
import select
import signal
import subprocess
import sys
import time
from pathlib import Path

_PR_SET_CHILD_SUBREAPER = 36
#: Seconds for an interrupted command to clean up, and then for the remaining processes to obey SIGTERM.
_CLEAN_UP_TIMEOUT, _TERMINATE_TIMEOUT = 60, 3
_POLL_INTERVAL = 0.02


def _reap(command: subprocess.Popen[bytes]) -> bool:
    """Collect the children that have exited, and return whether any remain."""
    try:
        while exited := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            if exited.si_pid == command.pid and command.returncode is None:
                command.wait()
            else:
                os.waitpid(exited.si_pid, 0)
    except ChildProcessError:
        return False
    return True


def _signal_children(number: int) -> None:
    for pid in Path("/proc/thread-self/children").read_text().split():
        os.kill(int(pid), number)


def _interrupt(command: subprocess.Popen[bytes]) -> None:
    """Send SIGINT to the command's process group, and wait until that is empty."""
    deadline = time.monotonic() + _CLEAN_UP_TIMEOUT
    with contextlib.suppress(ProcessLookupError):
        os.killpg(command.pid, signal.SIGINT)
        while _reap(command) and time.monotonic() < deadline:
            os.killpg(command.pid, 0)
            time.sleep(_POLL_INTERVAL)


def _end_descendants(command: subprocess.Popen[bytes]) -> None:
    deadline = time.monotonic() + _TERMINATE_TIMEOUT
    _signal_children(signal.SIGTERM)
    while _reap(command):
        if time.monotonic() > deadline:
            _signal_children(signal.SIGKILL)
        time.sleep(_POLL_INTERVAL)


def main() -> int:
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    command = subprocess.Popen(sys.argv[1:], stdin=subprocess.DEVNULL, process_group=0)
    while _reap(command) and command.returncode is None:
        if select.select([sys.stdin], [], [], _POLL_INTERVAL)[0]:
            _interrupt(command)
            break
    _end_descendants(command)
    return command.wait()


if __name__ == "__main__":
    sys.exit(main())
