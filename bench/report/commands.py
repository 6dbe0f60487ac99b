"""Renders the section of docs/results/benchmarks.md that compares the time of commands with earlier releases."""

from __future__ import annotations

from ..harness.record import Run
from ..harness.stats import Results, ratio
from .tables import figure, made, reflow, spread, table

NAME = "command-benchmarks"
FILE = "benchmarks.md"
TODAY, LAST, OLDER = VERSIONS = "this version", "0.5.0", "0.4.0"
COMMANDS, FIRST_RUN, SANDBOX, PLACEMENT, MEMORY = "commands", "first-run", "sandbox", "placement", "memory"
PS, TAB, HELP, VERSION = "`ps`", "the slowest Tab", "the slowest help", "`--version`"
UP, RUN = "`up`, when the switch is up", "the first `run`, which starts the switch"
PROFILE, LIST_FILE, LAUNCHER = (
    "a sandbox with a profile",
    "a sandbox with an `@FILE`",
    "a sandbox by the compiled launcher",
)
IN_VARIABLE, IN_ARGUMENT = "server named in a variable", "server named on the command line"
IDLE = "the switch's memory (PSS) with one idle program"

#: Each row's case, cell and unit, and the cell and version that it is divided by.
_ROWS = (
    (COMMANDS, PS, "ms", PS, LAST),
    *((COMMANDS, cell, "ms", PS, TODAY) for cell in (TAB, HELP, VERSION, UP)),
    (FIRST_RUN, RUN, "ms", RUN, OLDER),
    (SANDBOX, PROFILE, "ms", LIST_FILE, LAST),
    (SANDBOX, LIST_FILE, "ms", LIST_FILE, LAST),
    (SANDBOX, LAUNCHER, "ms", LAUNCHER, LAST),
    (PLACEMENT, IN_ARGUMENT, "requests/s", IN_ARGUMENT, TODAY),
    (PLACEMENT, IN_VARIABLE, "requests/s", IN_ARGUMENT, TODAY),
    (MEMORY, IDLE, "MiB", IDLE, LAST),
)


def _row(results: Results, case: str, cell: str, unit: str, base_cell: str, base_version: str) -> list[str]:
    figures = [results.get(case, cell, version) for version in VERSIONS]
    base = ", in ".join(name for name in (base_cell, base_version) if name not in (cell, TODAY))
    quotient = ratio(results.median(case, cell, TODAY), results.median(case, base_cell, base_version))
    return [cell, unit, *(spread(each) if each.samples else "" for each in figures), base and figure(quotient, 2), base]


def markdown(run: Run) -> str:
    """Return the section."""
    rows = [_row(run.results, *row) for row in _ROWS if run.results.has(row[0])]
    text = f"""
## Commands

This section shows how long you wait for a command, beside earlier releases. Each version has its compiled core, its
launcher and its bytecode.

{made(run, "make bench WHAT=commands", NAME, "The variants take turns.")}

{table(["measured", "unit", *VERSIONS, "ratio", "compared with"], rows)}

Most of each time is that of Python's imports. Help and completion read a catalog of the commands instead of importing
them. A Tab that completes a program's name also asks the switch, as `ps` does.

The first `run` waits until the switch has imported the code of all its processes, which they then share in memory.
Unlike 0.4.0, the switch also copies the files that it may load later, so that it survives their replacement, and tests
the [epoll reader](../reference/switch.md#the-epoll-reader).

Unlike those of 0.5.0, each sandbox starts a monitor. With a profile, it also parses TOML and prepares a lasting home.

The requests are those of wrk to the older of two nginx servers, each on a new connection. They show whether the client
gets [another worker](../reference/switch.md#workers) than its server.
"""
    return reflow(text) + "\n"
