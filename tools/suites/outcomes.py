"""Reads and writes the outcomes of tests, and finds those that differ between native and AppSwitch runs."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

PASSED = ("passed", "expected")
"""An expected failure counts as a pass."""


@dataclass(frozen=True)
class Outcome:
    """A test's result. `what` is passed, expected, skipped, failed, error, or hung (its process died or was killed)."""

    what: str
    seconds: float = 0.0
    told: str = ""

    @property
    def passed(self) -> bool:
        return self.what in PASSED


Outcomes = Mapping[str, Outcome]
"""Outcomes by test id, without the leading `test.`."""

ABSENT = Outcome("absent")


def read(results: Path) -> tuple[dict[str, Outcome], bool]:
    """Return the outcomes in a file that runner.py wrote, and whether all tests have run."""
    outcomes: dict[str, Outcome] = {}
    finished = False
    for line in results.read_text().splitlines() if results.exists() else ():
        row = json.loads(line)
        finished = finished or "over" in row
        if "began" in row:
            outcomes[row["began"].removeprefix("test.")] = Outcome("hung")
        elif "id" in row:
            outcomes[row["id"].removeprefix("test.")] = Outcome(row["outcome"], row["seconds"], row["told"])
    return outcomes, finished


def write(path: Path, outcomes: Outcomes) -> None:
    """Save the outcomes of a completed module, for `kept` to load."""
    rows = (
        {"id": name, "outcome": outcome.what, "seconds": outcome.seconds, "told": outcome.told}
        for name, outcome in outcomes.items()
    )
    path.write_text("".join(json.dumps(row) + "\n" for row in (*rows, {"over": True})))


def kept(path: Path) -> dict[str, Outcome] | None:
    """Return the outcomes that `write` saved, or None if the file is missing or incomplete."""
    outcomes, finished = read(path)
    return outcomes if finished else None


def differences(natively: Outcomes, switched: Outcomes) -> dict[str, Outcome]:
    """Return the tests that pass natively but not under AppSwitch, with their outcomes under AppSwitch.

    A failure with no native counterpart also counts, such as a class whose setup fails.
    """
    regressions = {
        name: switched.get(name, ABSENT)
        for name, outcome in natively.items()
        if outcome.passed and not switched.get(name, ABSENT).passed
    }
    extra_failures = {
        name: outcome
        for name, outcome in switched.items()
        if name not in natively and not outcome.passed and outcome.what != "skipped"
    }
    return regressions | extra_failures
