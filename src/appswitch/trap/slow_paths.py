"""Reports programs whose calls keep taking a path whose cost grows with their size, for the warnings of `status`.

The worker creates an empty file for each such program and path, and removes it when the program exits.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from appswitch.model.serving.slow_paths import REPORTED_BY_WORKERS

#: A program is reported when it has taken a path this often. Servers that only start slowly are not worth a warning.
REPORT_AFTER = 20
_PREFIX = "slow-"


class SlowPaths:
    """Counts the slow calls of one program. Without a `directory`, nothing is reported.

    `on_report` receives each path once, when it is reported.
    """

    __slots__ = ("_counts", "_directory", "_on_report", "_program", "reported")

    def __init__(self, directory: str = "", program: int = 0, on_report: Callable[[str], None] | None = None) -> None:
        self._directory, self._program, self._on_report = directory, program, on_report
        self._counts: dict[str, int] = {}
        #: The paths that need no further `note`.
        self.reported: Final[set[str]] = set()

    def note(self, path: str) -> None:
        """Count a call that has taken one of the paths of model/serving/slow_paths.py."""
        self._counts[path] = self._counts.get(path, 0) + 1
        if self._counts[path] == REPORT_AFTER:
            self.reported.add(path)
            if self._on_report is not None:
                self._on_report(path)
            if self._directory:
                with suppress(OSError):  # the disk is full
                    os.mknod(self._file(path))

    def withdraw(self, *, is_recovered: bool) -> None:
        """Remove the program's reports. If `is_recovered`, an earlier worker may have made some."""
        for path in REPORTED_BY_WORKERS if is_recovered else self.reported:
            if self._directory:
                with suppress(OSError):
                    os.unlink(self._file(path))

    def _file(self, path: str) -> str:
        return f"{self._directory}/{_PREFIX}{self._program}-{path}"


def reports(directory: str) -> list[tuple[int, str]]:
    """Return the number of each reported program with its path."""
    names = (name.removeprefix(_PREFIX).partition("-") for name in os.listdir(directory) if name.startswith(_PREFIX))
    return sorted((int(program), path) for program, _, path in names)
