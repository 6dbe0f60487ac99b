"""Counts the work of a switch's process: its lines of Python, its system calls and the bytes that it reads."""

import contextlib
import re
import subprocess
from pathlib import Path
from typing import NamedTuple

from support.program import wait_until


class Work(NamedTuple):
    lines: int
    system_calls: int
    bytes_read: int
    #: The calls of kcmp(2) that may go through a whole epoll.
    epoll_searches: int


#: The larger switch may need this share more, plus what a process does just after it has answered.
TOLERANCE, SLACK = 0.1, Work(lines=60, system_calls=8, bytes_read=2000, epoll_searches=8)


class Meter:
    """Counts the work of one process of a switch. `directory` has its count of lines."""

    def __init__(self, pid: int, directory: Path, stack: contextlib.ExitStack) -> None:
        self._proc, self._lines, self._system_calls = Path(f"/proc/{pid}"), directory / str(pid), 0
        self._epoll_searches = 0
        self._log = stack.enter_context((directory / f"strace-{pid}").open("w+b", buffering=0))
        tracer = stack.enter_context(subprocess.Popen(["strace", "-qqe", "raw=all", "-o", self._log.name, f"-p{pid}"]))
        stack.callback(tracer.terminate)
        wait_until(lambda: f"TracerPid:\t{tracer.pid}\n" in (self._proc / "status").read_text(), lambda: "strace")

    def read(self) -> Work:
        wait_until(lambda: "State:\tS" in (self._proc / "status").read_text(), lambda: "the process to become idle")
        log = self._log.read()
        self._system_calls += log.count(b"\n")
        self._epoll_searches += len(re.findall(rb"kcmp\(\w+, \w+, 0x7,", log))
        bytes_read = int(re.findall(r"rchar: (\d+)", (self._proc / "io").read_text())[0])
        lines = int.from_bytes(self._lines.read_bytes(), "little")
        return Work(lines, self._system_calls, bytes_read, self._epoll_searches)


def has_grown(usual: Work, large: Work) -> bool:
    return any(b > a * (1 + TOLERANCE) + slack for a, b, slack in zip(usual, large, SLACK, strict=True))


def counting_environment(directory: Path) -> dict[str, str]:
    """Return the environment in which a switch's processes keep their counts of lines in this directory."""
    return {"PYTHONPATH": str(Path(__file__).with_name("counting")), "LINE_COUNTS": str(directory)}
