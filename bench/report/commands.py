"""Renders the section of docs/results/benchmarks.md on the time that commands take."""

from ..harness.lab import Lab
from ..harness.record import Run
from .tables import made, reflow, spread, table

NAME = "command-benchmarks"
FILE = "benchmarks.md"
OWN = Lab.APPSWITCH
COMMANDS, FIRST_RUN, SANDBOX = "commands", "first-run", "sandbox"
PS, TAB, HELP, VERSION = "`ps`", "the slowest Tab", "the slowest help", "`--version`"
UP, RUN = "`up`, when the switch is up", "the first `run`, which starts the switch"
PROFILE = "a sandbox with a profile"

_CELLS = {COMMANDS: (PS, TAB, HELP, VERSION, UP), FIRST_RUN: (RUN,), SANDBOX: (PROFILE,)}


def markdown(run: Run) -> str:
    """Return the section."""
    rows = [
        [cell, spread(run.results.get(case, cell, OWN))]
        for case, cells in _CELLS.items()
        if run.results.has(case)
        for cell in cells
    ]
    text = f"""
## Commands

{made(run, "make bench WHAT=commands")}

{table(["command", "ms"], rows)}
"""
    return reflow(text) + "\n"
