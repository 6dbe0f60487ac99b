"""Formats numbers, tables and prose as Markdown for the benchmark pages."""

from __future__ import annotations

import textwrap
from collections.abc import Iterable, Mapping, Sequence

from ..harness import traps
from ..harness.cpu import idle_case
from ..harness.machine import BACKGROUND_CORES, IDLE, MAX_STEAL_PERCENT, STEAL
from ..harness.record import Run
from ..harness.stats import NOT_MEASURED, Figure, Results, ratio

WIDTH = 118
IDLE_CORES = "idle cores"
TRAPS_LEGEND = """*Traps* are the system calls that the switch answered. Those *in Python* left the
[compiled core](../guides/operating.md#check-the-compiled-core), as did the *other events*, such as a connect that
failed. The relay's work on datagrams and forwarded lookups is in neither count."""
LATE_CLOSE = """The server of iperf 2 sometimes closes a second late, with or without AppSwitch, and its client counts
that second. Such a run is repeated, on every network alike."""


def figure(value: float | None, digits: int | None = None) -> str:
    """Format a number with `digits` decimals (default: three significant digits), or return `not measured`."""
    if value is None:
        return NOT_MEASURED
    if digits is None:
        digits = 0 if value >= 99.95 else 1 if value >= 9.995 else 2
    return f"{value:,.{digits}f}"


def spread(one: Figure, digits: int | None = None) -> str:
    """Format the median, followed by the lowest and highest sample in brackets."""
    if len(one.samples) < 2:
        return figure(one.median, digits)
    return f"{figure(one.median, digits)} ({figure(min(one.samples), digits)} to {figure(max(one.samples), digits)})"


def beside(value: float | None, native: float | None, digits: int | None = None) -> str:
    """Format a number, followed by its ratio to the native one in brackets."""
    return NOT_MEASURED if value is None else f"{figure(value, digits)} ({figure(ratio(value, native))})"


def idle_cores(results: Results, case: str, cell: str, variants: Sequence[str]) -> str:
    """Format the number of idle cores during each variant's measurement, such as `0.1 / 0.9`."""
    return " / ".join(figure(results.median(idle_case(case), cell, variant), 1) for variant in variants)


def trap_counts(results: Results, case: str, cell: str) -> list[str]:
    """Format the switch's counts for each request, in the order of `traps.COLUMNS`."""
    return [figure(results.median(traps.traps_case(case), cell, column), 2) for column in traps.COLUMNS]


def span(values: Iterable[float | None], digits: int = 1) -> str:
    """Format the range of the measured values, such as `0.4 to 1.4`."""
    found = [value for value in values if value is not None]
    if not found:
        return NOT_MEASURED
    lowest, highest = figure(min(found), digits), figure(max(found), digits)
    return lowest if lowest == highest else f"{lowest} to {highest}"


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a Markdown table with padded source. All columns but the first are right-aligned."""
    cells = [list(head), *([cell.replace("|", "\\|") for cell in row] for row in rows)]
    widths = [max(3, *(len(row[i]) for row in cells)) for i in range(len(head))]

    def line(row: Sequence[str]) -> str:
        first, *others = zip(row, widths, strict=True)
        return "| " + " | ".join([first[0].ljust(first[1]), *(cell.rjust(width) for cell, width in others)]) + " |"

    rule = ["-" * widths[0], *("-" * (width - 1) + ":" for width in widths[1:])]
    return "\n".join([line(cells[0]), line(rule), *map(line, cells[1:])])


def machine(about: Mapping[str, str]) -> str:
    """Describe the AppSwitch version and the machine that were measured."""
    version = ", commit ".join(about[key] for key in ("AppSwitch", "Commit") if key in about)
    details = [about[key] for key in ("Kernel", "Processor", "Hypervisor", "Memory", "Distribution") if key in about]
    python = [f"Python {about['Python']}"] if "Python" in about else []
    return ", ".join([f"AppSwitch {version}", *python, *details])


def duration(seconds: float) -> str:
    """Return words such as " in 3 minutes", or "" if the duration is unknown."""
    minutes = max(1, round(seconds / 60))
    return f" in {minutes} minute{'s' if minutes > 1 else ''}" if seconds else ""


def made(run: Run, command: str, name: str, method: str = "") -> str:
    """Return two paragraphs on how to reproduce the figures, and on when, where and how they were measured."""
    user = "root" if run.machine.get("User") == "root" else "an ordinary user"
    method = method or f"The variants take turns for {run.settings.rounds} rounds."
    return f"""
`{command}` writes these figures{duration(run.seconds)}, and saves all samples in `build/bench/{name}.json`.

Measured on {run.date}, as {user}: {machine(run.machine)}. {other_load(run.machine)} {method} Figures are medians,
with the lowest and the highest sample in brackets.
"""


def other_load(about: Mapping[str, str]) -> str:
    """Return sentences on what else used the processors: in this machine, and in other guests of its hypervisor."""
    return f"{_load_before(about)} {_steal_time(about)}".strip()


def _steal_time(about: Mapping[str, str]) -> str:
    if STEAL not in about:
        return ""
    sentence = f"Steal time during the run was {about[STEAL]} %"
    if float(about[STEAL]) > MAX_STEAL_PERCENT:
        return f"{sentence}, so other virtual machines have **disturbed these figures**."
    return f"{sentence}."


def _load_before(about: Mapping[str, str]) -> str:
    if IDLE not in about:
        return ""
    idle, cores = map(float, about[IDLE].split(" of "))
    state = "idle" if round(cores - idle, 2) <= BACKGROUND_CORES else "**not idle**"
    return f"The machine was {state} before the run ({about[IDLE]} cores idle)."


def gaps(results: Results) -> str:
    """Return a subsection that lists what could not be measured and why, or "" if nothing is missing."""
    found: dict[str, list[str]] = {}
    for case, cell, variant, reason in results.gaps():
        found.setdefault(f"{case}, {variant}: {reason}", []).append(cell)
    lines = [f"- {what} ({'; '.join(cells)})" for what, cells in found.items()]
    return "### Not measured\n\n" + "\n".join(lines) if lines else ""


def reflow(text: str) -> str:
    """Wrap paragraphs to the page's width, leaving tables, headings, lists and images unchanged."""
    parts = [part.strip() for part in text.split("\n\n")]
    return "\n\n".join(
        part
        if part[0] in "|#!-"
        else textwrap.fill(" ".join(part.split()), WIDTH, break_long_words=False, break_on_hyphens=False)
        for part in parts
        if part
    )
