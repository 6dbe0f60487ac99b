"""Waits for the programs that a test has started without awaiting them, so that a restart does not interrupt them.

A start has two stages, and each fails while the switch is down. First `appswitch run` registers with the switch, and
executes the command. Then the command loads, and binds or connects its first sockets.
"""

import contextlib
import time
from collections.abc import Callable, Iterator
from itertools import pairwise
from pathlib import Path

from ..program import Program
from ..switch import Switch

#: The most seconds to wait for each stage. A test may block a start on purpose, and a load never comes to rest.
_LAUNCH_SECONDS, _LOAD_SECONDS = 30.0, 5.0
#: A command has loaded once none of its threads has been at work in so many looks in a row.
_QUIET_LOOKS, _SECONDS_BETWEEN_LOOKS = 4, 0.05


def await_programs(switch: Switch) -> None:
    """Return when each program of the switch has ended, or has executed its command and come to rest."""

    def running() -> list[Program]:
        return [program for program in switch.programs if program.returncode is None]

    _wait_while(lambda: any(_is_launching(switch, program) for program in running()), _LAUNCH_SECONDS)
    _wait_while(lambda: any(map(_is_at_work, running())), _LOAD_SECONDS, _QUIET_LOOKS)


def _wait_while(condition: Callable[[], bool], seconds: float, looks: int = 1) -> None:
    """Return once the condition has been false in so many looks in a row, or after `seconds`."""
    deadline, false_looks = time.monotonic() + seconds, 0
    while time.monotonic() < deadline:
        false_looks = 0 if condition() else false_looks + 1
        if false_looks == looks:
            return
        time.sleep(_SECONDS_BETWEEN_LOOKS)


def _is_launching(switch: Switch, program: Program) -> bool:
    """Return whether `appswitch run` has yet to execute the command, unless it is meant to wait for a service."""
    if any(str(word).startswith("--wait-for") for word in program.argv) or _has_executed(program.pid):
        return False
    # For a sandbox and some other options, `appswitch run` stays, and a descendant executes the command.
    processes = set(_process_tree(program.pid))
    is_registered = any(row["pid"] in processes for row in switch.ask("ps"))
    return not (is_registered and any(map(_has_executed, processes)))


def _has_executed(pid: int) -> bool:
    """Return whether a process runs something other than `appswitch run`. During an exec, it has no arguments."""
    arguments = _read(Path(f"/proc/{pid}/cmdline"))
    is_launcher = any(word.endswith("/appswitch") and after == "run" for word, after in pairwise(arguments.split("\0")))
    return bool(arguments) and not is_launcher


def _is_at_work(program: Program) -> bool:
    """Return whether a thread of the program computes, or waits for a processor or a disk."""
    stats = (_read(thread / "stat") for pid in _process_tree(program.pid) for thread in _threads(pid))
    return any(stat.rpartition(") ")[2].startswith(("R", "D")) for stat in stats)


def _process_tree(pid: int) -> Iterator[int]:
    yield pid
    for thread in _threads(pid):
        for child in _read(thread / "children").split():
            yield from _process_tree(int(child))


def _threads(pid: int) -> list[Path]:
    with contextlib.suppress(OSError):
        return list(Path(f"/proc/{pid}/task").iterdir())
    return []


def _read(file: Path) -> str:
    """Return the text of a file in /proc, or "" if its process has ended."""
    with contextlib.suppress(OSError):
        return file.read_text(errors="replace")
    return ""
