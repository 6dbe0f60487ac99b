"""States when, where and on which commit a page was produced, for the checks that write compatibility.md."""

import datetime

from ..report import tables
from . import machine


def origin(command: str) -> str:
    """Return two paragraphs: the command with today's date, AppSwitch's version and commit, and the machine."""
    about = machine.identify()
    run = f"Run on {datetime.date.today().isoformat()} by `{command}`: {tables.version(about)}."
    return tables.reflow(f"{run}\n\n{tables.machine(about)}")
