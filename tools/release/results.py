"""Judges and stores the results of checks, and formats them as a table."""

import json
import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from datetime import timedelta
from pathlib import Path

PASSED, FAILED, UNFINISHED = "passed", "FAILED", "unfinished"
#: tests/support/tiers.py prints such a line for each reason, also in an emulated machine.
_SKIPPED = re.compile(r"Skipped (\d+) in [\w, ]+: ")


@dataclass(frozen=True)
class Result:
    outcome: str
    commit: str
    #: The digest of the files that the check depends on, or None if those changed while it ran.
    digest: str | None
    seconds: int = 0


def judge(status: int, log: str) -> str:
    """Return the outcome of a check that has run to its end."""
    if status != 0:
        return FAILED
    skipped = sum(map(int, _SKIPPED.findall(log)))
    return f"{skipped} SKIPPED" if skipped else PASSED


def outcome_for(result: Result | None, digest: str) -> str:
    """Return what a stored result says about the code with this digest."""
    if result is None:
        return "not run"
    return result.outcome if result.digest == digest else f"other code ({result.outcome})"


class ResultFolder:
    """Holds the latest result and log of each check."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def log(self, name: str) -> Path:
        return self.path / f"{name}.log"

    def load(self, name: str) -> Result | None:
        """Return a check's result, or None if it is missing or was only partly written."""
        try:
            return Result(**json.loads((self.path / f"{name}.json").read_text()))
        except (FileNotFoundError, ValueError, TypeError):
            return None

    def save(self, name: str, result: Result) -> None:
        file = self.path / f"{name}.json"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(json.dumps(asdict(result)))


def table(results: Mapping[str, Result | None], digests: Mapping[str, str]) -> str:
    rows = [("CHECK", "RESULT", "COMMIT", "TIME")]
    for name, result in results.items():
        commit = result.commit if result else ""
        duration = str(timedelta(seconds=result.seconds)) if result and result.outcome != UNFINISHED else ""
        rows.append((name, outcome_for(result, digests[name]), commit, duration))
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join("  ".join(map(str.ljust, row, widths)).rstrip() for row in rows)
