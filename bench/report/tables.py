"""Formats numbers, tables and prose as Markdown for the benchmark pages."""

from collections.abc import Iterable, Mapping, Sequence

from ..harness import traps
from ..harness.machine import BACKGROUND_CORES, IDLE, MAX_STEAL_PERCENT, STEAL
from ..harness.record import Run
from ..harness.sections import OWN_MACHINE, fill
from ..harness.stats import NOT_MEASURED, Figure, Results, ratio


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


def trap_counts(results: Results, case: str, cell: str) -> list[str]:
    """Format the switch's counts for each request, in the order of `traps.COLUMNS`."""
    return [figure(results.median(traps.traps_case(case), cell, column), 2) for column in traps.COLUMNS]


def trap_table(results: Results, case: str, cells: Iterable[str]) -> str:
    """Return the table of the switch's counts for each request, which contributors compare between commits."""
    return table(["for each request", *traps.COLUMNS], [[cell, *trap_counts(results, case, cell)] for cell in cells])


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


def version(about: Mapping[str, str]) -> str:
    """Name the version and the commit of AppSwitch that were measured."""
    return "AppSwitch " + ", commit ".join(about[key] for key in ("AppSwitch", "Commit") if key in about)


def machine(about: Mapping[str, str]) -> str:
    """Return the paragraph that describes the machine. `harness/sections.py` drops it if the page has the same."""
    details = [about[key] for key in ("Processor", "Hypervisor", "Memory", "Distribution", "Kernel") if key in about]
    python = [f"Python {about['Python']}"] if "Python" in about else []
    return f"{OWN_MACHINE}{', '.join([*details, *python]) or 'unknown'}."


def duration(seconds: float) -> str:
    """Return words such as " in 3 minutes", or "" if the duration is unknown."""
    minutes = max(1, round(seconds / 60))
    return f" in {minutes} minute{'s' if minutes > 1 else ''}" if seconds else ""


def made(run: Run, command: str, rounds: int | None = None) -> str:
    """Return two paragraphs on when, how and where the figures were measured. `rounds` overrides the settings."""
    user = {"root": ", as root", "ordinary user": ", as an ordinary user"}.get(run.machine.get("User", ""), "")
    rounds = rounds or run.settings.rounds
    return f"""

Measured on {run.date} by `{command}`{user} ({rounds} round{"s" if rounds > 1 else ""}{duration(run.seconds)}):
{version(run.machine)}. {_load_before(run.machine)} {_steal_time(run.machine)}

{machine(run.machine)}

"""


def _steal_time(about: Mapping[str, str]) -> str:
    if float(about.get(STEAL, 0)) <= MAX_STEAL_PERCENT:
        return ""
    return f"Steal time was {about[STEAL]} %, so other virtual machines have **disturbed these figures**."


def _load_before(about: Mapping[str, str]) -> str:
    if IDLE not in about:
        return ""
    idle, cores = map(float, about[IDLE].split(" of "))
    is_idle = round(cores - idle, 2) <= BACKGROUND_CORES
    return "" if is_idle else f"The machine was **not idle** before the run ({about[IDLE]} cores idle)."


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
    return "\n\n".join(part if part[0] in "|#!-" else fill(part) for part in parts if part)
