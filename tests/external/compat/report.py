"""Renders the section of docs/results/compatibility.md about programs. It does no I/O."""

from collections.abc import Mapping, Sequence

from .cannot import IMPOSSIBLE
from .lanes import LANES, NATIVE
from .program import Case, Program
from .results import Result, judged
from .words import CANNOT, HEAD

Results = Mapping[tuple[str, str, str], Result]
Versions = Mapping[str, str]


def markdown(programs: Sequence[Program], results: Results, versions: Versions, origin: str) -> str:
    """Return the section. `origin` states the date, the commit and the machine."""
    notes: list[str] = []
    cases = [case for program in programs for case in program.cases]
    rows = [_row(program, results, versions, notes) for program in programs]
    parts = [
        HEAD.format(origin=origin),
        _counted(results),
        table(["program", "version", "cases", "runs that pass"], rows),
        section("What failed", [f"{number}. {text}" for number, text in enumerate(notes, 1)]),
        section("Further figures", [f"- {fact}" for fact in _facts(results)]),
        section("Not tried", [f"- {lack}" for case in cases if (lack := _lack(case, versions))]),
        CANNOT.replace("ROWS", table(["what", "call", "error"], _impossible())),
    ]
    return "\n\n".join(part.strip() for part in parts if part) + "\n"


def _row(program: Program, results: Results, versions: Versions, notes: list[str]) -> list[str]:
    """Count a program's runs under AppSwitch. The reasons of all failures, also of native ones, go to `notes`."""
    first_note, passed = len(notes) + 1, []
    for case in program.cases:
        native = results.get((program.name, case.name, NATIVE))
        for lane in case.lanes:
            result = results.get((program.name, case.name, lane))
            if result is None or _lack(case, versions):
                continue
            if reason := judged(result, native if lane != NATIVE else None):
                remark = f" ({case.remark})" if case.remark and not any(case.remark in note for note in notes) else ""
                notes.append(f"{program.name}, {case.name}, {lane}: {reason}{remark}")
            if lane != NATIVE:
                passed.append(not reason)
    outcome = f"{sum(passed)} of {len(passed)}" if passed else "not tried"
    marks = [f"[{number}]" for number in range(first_note, len(notes) + 1)]
    return [
        program.name,
        versions.get(program.packages[0]) or "not installed",
        str(len(program.cases)),
        f"**{outcome}** {', '.join(marks)}" if marks else outcome,
    ]


def _lack(case: Case, versions: Versions) -> str:
    lacking = [package for package in case.all_packages if package not in versions]
    return f"{case.program.name}, {case.name}: {', '.join(lacking)} could not be installed." if lacking else ""


def _facts(results: Results) -> list[str]:
    """Return a sentence for each figure that a case has noted. It names the lanes only if their values differ."""
    found: dict[str, dict[str, str]] = {}
    for lane in LANES:
        for result in results.values():
            for key, value in result.facts.items() if result.lane == lane else ():
                found.setdefault(f"{result.program}, {result.case}: {key}", {})[lane] = value
    sentences = []
    for fact, values in sorted(found.items()):
        distinct = set(values.values())
        text = distinct.pop() if len(distinct) == 1 else "; ".join(f"{values[lane]} ({lane})" for lane in values)
        sentences.append(f"{fact}: {text}.")
    return sentences


def _impossible() -> list[list[str]]:
    return [
        [row.what, f"`{row.call}`".replace(", ", "`, `"), f"`{row.error}`" + (f", {row.remark}" if row.remark else "")]
        for row in IMPOSSIBLE
    ]


def _counted(results: Results) -> str:
    under = [row for row in results.values() if row.lane != NATIVE]
    good = [row for row in under if not judged(row, results.get((row.program, row.case, NATIVE)))]
    cases = {(row.program, row.case) for row in results.values()}
    return f"{len(cases)} cases were tried. Under AppSwitch {len(good)} of {len(under)} runs pass."


def section(title: str, lines: Sequence[str]) -> str:
    """Return a subsection, or "" if it has no lines."""
    return "\n".join([f"### {title}", "", *lines]) if lines else ""


def table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Return a Markdown table."""
    cells = [list(head), *([cell.replace("|", "\\|") for cell in line] for line in rows)]
    lines = ["| " + " | ".join(line) + " |" for line in cells]
    return "\n".join([lines[0], "|" + "---|" * len(head), *lines[1:]])
