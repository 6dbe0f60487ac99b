"""Renders the section of docs/results/compatibility.md about the situations. It does no I/O."""

from collections.abc import Mapping, Sequence

from bench.harness.sections import fill

from ..lanes import NATIVE
from ..report import section, table
from .causes import CAUSES, Cause, cause_of, is_unexplained
from .trial import SIGNALS, SITUATIONS, Outcome, Situation, Trial

HEADING = "## Difficult situations"
HEAD = """
{origin}

These are the situations in which programs are most likely to notice the switch. Every run starts a new process, with
the default options of `appswitch run` and without retries. Natively, each program has a network namespace on a bridge.

- **Slow receiver:** the sender closes while the receiver is still reading. All data must arrive.
- **Quick refusal:** the server sends a refusal, and closes without reading. The client must show that refusal.
- **413 during upload:** the server does so after the head of a request with a body of 1 MiB.
- **Refusing or silent instance:** a program's first connect goes to a failed instance on another host, 50 ms away, and
  must reach the healthy one. A run counts only if a packet counter shows that it met the failed instance, which the
  switch is not allowed to remember here. The native runs have only the healthy server.
- **Signals:** they arrive while the program opens sockets. No call may fail.

A cell has the failed runs **natively / on one host / on two hosts**, or with a failed instance **natively / in the
cluster**. It is bold if the program failed more often under AppSwitch, and empty if the situation does not apply.
"""

Outcomes = Mapping[Trial, Mapping[str, Outcome]]
"""The outcomes of each trial, by lane."""


def markdown(outcomes: Outcomes, versions: Mapping[str, str], origin: str) -> str:
    """Return the section. `origin` states the date, the commit and the machine."""
    parts = [
        HEADING,
        HEAD.format(origin=origin),
        _table([situation for situation in SITUATIONS if situation is not SIGNALS], outcomes, versions),
        _table([SIGNALS], outcomes, versions),
        section("Causes", [_cause(number, cause) for number, cause in enumerate(_cited(outcomes), 1)]),
        section("Failures without a known cause", [f"- {name}" for name in unexplained(outcomes)]),
    ]
    return "\n\n".join(part.strip() for part in parts if part) + "\n"


def unexplained(outcomes: Outcomes) -> list[str]:
    """Return the names of the trials that have failed for no known reason."""
    return [
        f"{trial.program}, {trial.situation.name}"
        for trial, lanes in outcomes.items()
        if any(is_unexplained(outcome, lanes[NATIVE]) for outcome in lanes.values())
    ]


def _cited(outcomes: Outcomes) -> list[Cause]:
    """Return the known causes of the trials that have failed, in the order of their numbers."""
    failed = [trial for trial, lanes in outcomes.items() if any(outcome.failures for outcome in lanes.values())]
    return [cause for cause in CAUSES if cause in map(cause_of, failed)]


def _table(situations: Sequence[Situation], outcomes: Outcomes, versions: Mapping[str, str]) -> str:
    cells: dict[tuple[str, str], dict[Situation, str]] = {}
    runs: dict[Situation, int] = {}
    cited = _cited(outcomes)
    for trial, lanes in outcomes.items():
        if trial.situation in situations:
            program = trial.program, versions[trial.packages[0]]
            cells.setdefault(program, {})[trial.situation] = _cell(trial, lanes, cited)
            runs[trial.situation] = lanes[NATIVE].runs
    columns = [situation for situation in situations if situation in runs]
    head = ["program", "version", *(f"{situation.name}, of {runs[situation]}" for situation in columns)]
    rows = [[*program, *(found.get(situation, "") for situation in columns)] for program, found in cells.items()]
    return table(head, sorted(rows, key=lambda row: row[0].lower())) if rows else ""


def _cell(trial: Trial, lanes: Mapping[str, Outcome], cited: Sequence[Cause]) -> str:
    counts = [len(lanes[lane].failures) for lane in trial.situation.lanes]
    text = " / ".join(map(str, counts))
    if max(counts) > len(lanes[NATIVE].failures):
        text = f"**{text}**"
    cause = cause_of(trial)
    return f"{text} [{cited.index(cause) + 1}]" if cause and any(counts) else text


def _cause(number: int, cause: Cause) -> str:
    text = f"{number}. *{cause.situation.name.capitalize()} ({', '.join(cause.programs)}).* {cause.text}"
    return fill(text).replace("\n", "\n   ")
