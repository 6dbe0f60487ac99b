"""Makes attempts as a user of the machine, with the programs of src/claims.

Starting a program is slow under emulation, so one program makes many attempts. Each is an expression for attempt.py.
"""

import json
import shlex
from collections.abc import Mapping
from typing import Any

from external.distro.machine import Machine

FOLDER = "/opt/claims"
ATTEMPT, SERVE = f"python3 -S {FOLDER}/attempt.py", f"python3 -S {FOLDER}/serve.py"
NATIVE, RUN, SANDBOX = "", "appswitch run", "appswitch run --sandbox"


class User:
    """Runs commands in the project folder of one ordinary user."""

    def __init__(self, machine: Machine, name: str) -> None:
        self.machine = machine
        self.name = name

    def __call__(self, script: str, status: int | None = 0) -> str:
        return self.machine(f"mkdir -p claims/project; cd claims/project; {script}", status, user=self.name)

    def start(self, command: str, log: str = "/dev/null") -> int:
        """Start a command in the background until the checks end, and return its pid."""
        return int(self(f"{command} &>{log} </dev/null & echo $! | tee -a ~/claims/pids"))

    def wait(self, condition: str) -> None:
        self(f"timeout 60 sh -c {shlex.quote(f'until {condition}; do sleep 0.5; done')}")

    def attempt(self, runner: str, *attempts: str) -> list[Any]:
        return outcomes_in(self(command_for(runner, *attempts)))

    def expect(self, runner: str, outcomes: Mapping[str, object]) -> None:
        """Check the outcome of each attempt, in a program that the command `runner` starts."""
        found = dict(zip(outcomes, self.attempt(runner, *outcomes), strict=True))
        assert found == outcomes, (runner, found)

    def compare(self, control: str, guarded: str, outcomes: Mapping[str, tuple[object, object]]) -> None:
        """Check the pair of outcomes that each attempt has under two commands."""
        pairs = zip(self.attempt(control, *outcomes), self.attempt(guarded, *outcomes), strict=True)
        assert dict(zip(outcomes, pairs, strict=True)) == outcomes

    def result(self, log: str) -> list[Any]:
        """Wait for the outcomes of a program in the background."""
        self.wait(f"grep -qs outcomes: {log}")
        return outcomes_in(self(f"cat {log}; rm {log}"))

    def clean_up(self) -> None:
        self("kill $(<../pids) || true; appswitch down --force; rm -rf ~/claims")


def command_for(runner: str, *attempts: str) -> str:
    return f"{runner} {ATTEMPT} {shlex.join(attempts)}"


def outcomes_in(output: str) -> list[Any]:
    return list(json.loads(output.partition("outcomes:")[2].splitlines()[0]))
