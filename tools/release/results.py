"""Judges and stores the results of checks, and formats them as a table."""

import json
import re
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from datetime import timedelta
from pathlib import Path

from .checks import Check
from .revision import DIRTY, RESULT_PAGES

PASSED, FAILED, UNFINISHED = "passed", "FAILED", "unfinished"
FOLDER = "build/release"
#: This file is committed, so that every clone knows when each periodic check last ran.
PERIODIC_RESULTS = f"{RESULT_PAGES}/periodic-checks.json"
#: tests/support/tiers.py prints such a line for each reason, also in an emulated machine.
_SKIPPED = re.compile(r"Skipped (\d+) in [\w, ]+: ")


@dataclass(frozen=True)
class Result:
    outcome: str
    commit: str
    date: str
    seconds: int = 0


def judge(status: int, log: str) -> str:
    """Return the outcome of a check that has run to its end."""
    if status != 0:
        return FAILED
    skipped = sum(map(int, _SKIPPED.findall(log)))
    return f"{skipped} SKIPPED" if skipped else PASSED


def proves(result: Result | None, commit: str) -> bool:
    """Return whether a result shows that its check passes with this commit. Uncommitted edits cannot be identified."""
    return result is not None and (result.outcome, result.commit) == (PASSED, commit) and not commit.endswith(DIRTY)


class Results:
    """Holds the latest result and log of each check."""

    def __init__(self, checkout: Path) -> None:
        self._checkout = checkout
        self.folder = checkout / FOLDER

    def log(self, check: Check) -> Path:
        return self.folder / f"{check.name}.log"

    def load(self, check: Check) -> Result | None:
        stored = self._read(check).get(check.name)
        return None if stored is None else Result(**stored)

    def oldest_first(self, checks: Sequence[Check]) -> list[Check]:
        """Sort checks by the date of their last result. Those that have never run to their end come first."""

        def date(check: Check) -> str:
            result = self.load(check)
            return "" if result is None or result.outcome == UNFINISHED else result.date

        return sorted(checks, key=date)

    def last_seconds(self, check: Check) -> int:
        """Return how long the check took when it last ran to its end, or 0 if it never has."""
        result = self.load(check)
        return result.seconds if result else 0

    def save(self, check: Check, result: Result) -> None:
        stored = self._read(check) | {check.name: asdict(result)}
        (partial := self.folder / "results.partial").write_text(json.dumps(stored, indent=2, sort_keys=True) + "\n")
        partial.replace(self._file(check))

    def _file(self, check: Check) -> Path:
        return self._checkout / PERIODIC_RESULTS if check.is_periodic else self.folder / "gate.json"

    def _read(self, check: Check) -> dict:
        file = self._file(check)
        return json.loads(file.read_text()) if file.exists() else {}

    def table(self, heading: str, checks: Sequence[Check]) -> str:
        rows = [(heading, "RESULT", "COMMIT", "DATE", "TIME")]
        for check in checks:
            result = self.load(check) or Result("not run", "", "")
            duration = str(timedelta(seconds=result.seconds)) if result.seconds else ""
            rows.append((check.name, result.outcome, result.commit, result.date, duration))
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        return "\n".join("  ".join(map(str.ljust, row, widths, strict=True)).rstrip() for row in rows)
