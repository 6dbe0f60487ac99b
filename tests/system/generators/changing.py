"""Drives tests/external/programs/src/changing.c: a traced process's fork, which changes its handlers on request."""

import subprocess
from pathlib import Path
from typing import Any, NamedTuple

from appswitch.linux.process import procfs
from support.program import wait_until
from support.switch import Switch
from system.generators.under import tracer_of


class Answer(NamedTuple):
    result: str
    milliseconds: int


class TracedFork:
    """A running changing.c. The fork, whose id is `pid`, begins with these commands."""

    def __init__(self, switch: Switch, executable: Path, *commands: str, **run: Any) -> None:
        self._switch = switch
        self.program = switch.run([executable], stdin=subprocess.PIPE, **run)
        self.parent = self.program.pid_in_sandbox() if "--sandbox" in run.get("options", ()) else self.program.pid
        self.program.wait_output("ready")
        if "always" not in run.get("options", ()):
            wait_until(lambda: f"process {self.parent} of program" in switch.cli("logs"), switch.describe)
        self.send("", *commands)
        self.pid = int(self.program.wait_output(r"forked (\d+)\n")[1])
        self._lines = 2

    def send(self, *commands: str) -> None:
        self.program.stdin.write("".join(f"{command}\n" for command in commands).encode())
        self.program.stdin.flush()

    def unread(self) -> list[str]:
        return self.program.output().splitlines()[self._lines :]

    def answer(self) -> Answer:
        line, *_ = wait_until(self.unread, lambda: str(self.program))
        self._lines += 1
        result, milliseconds = line.split()
        return Answer(result, int(milliseconds))

    def do(self, command: str) -> str:
        """Return the result of a command."""
        self.send(command)
        return self.answer().result

    def tracers(self) -> set[int]:
        """Return the tracer of each of the fork's threads, with 0 for none."""
        return {tracer_of(tid) for tid in procfs.threads(self.pid)}

    def await_release(self) -> None:
        wait_until(lambda: self.tracers() == {0}, self._switch.describe)

    def await_call(self, *numbers: int) -> None:
        wait_until(lambda: procfs.system_call(self.pid) in numbers, lambda: str(self.program))


def traced_in(switch: Switch, target: str | int) -> dict[int, str]:
    """Return the reason that `appswitch inspect` gives for each traced process of a program."""
    [program] = switch.cli("inspect", str(target), "-o", "json")["programs"]
    return {row["pid"]: row["reason"] for row in program["traced"]}
