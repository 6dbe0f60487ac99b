"""States when, where and on which commit a page was produced, for `make compat` and `make suites`."""

from __future__ import annotations

import datetime

from ..report import tables
from . import machine


def origin() -> str:
    """Return a sentence with today's date, AppSwitch's version and commit, and the machine."""
    return f"Run on {datetime.date.today().isoformat()}: {tables.machine(machine.identify())}."
