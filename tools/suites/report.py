"""Renders the section of docs/results/compatibility.md about CPython's tests. It does no I/O."""

import textwrap
from collections.abc import Mapping, Sequence

from .exceptions import EXCEPTIONS
from .lanes import NATIVE, Lane
from .outcomes import Outcomes
from .verdicts import Judged

HEADING = "## CPython"

_METHOD = """
The tests are those of {modules} network modules of {python}, except for those that need VSOCK or the Internet. Each
runs natively and under `appswitch run` with each `--transport`, both as root and as an ordinary user with that user's
own switch. Of {total} such runs of tests that pass natively, {failed} fail: **{share:.2f}%**.
"""


def markdown(judged: Sequence[Judged], natively: Mapping[tuple[str, str], Outcomes], facts: Mapping[str, str]) -> str:
    """Return the section. `natively` is keyed by mode and module; `facts` has the keys origin and python."""
    total = sum(run.natively for run in judged)
    failed = sum(len(run.listed) + len(run.new) for run in judged)
    figures = {"total": f"{total:,}", "failed": failed, "share": 100 * failed / total if total else 0, **facts}
    method = _METHOD.format(modules=len({run.module for run in judged}), **figures)
    parts = [facts["origin"] + "\n", fill(method)]
    parts += [_table(judged, natively), _known_failures(judged), reruns(judged)]
    return "\n".join(part for part in parts if part)


def fill(text: str) -> str:
    """Wrap a paragraph to the page's width."""
    return textwrap.fill(" ".join(text.split()), 120, break_on_hyphens=False) + "\n"


def _table(judged: Sequence[Judged], natively: Mapping[tuple[str, str], Outcomes]) -> str:
    lanes = list(dict.fromkeys(run.lane for run in judged))
    modes = list(dict.fromkeys(str(lane.mode) for lane in lanes))
    columns = [(mode, transport) for mode in modes for transport in (NATIVE, *_transports(lanes, mode))]
    cells = {(str(run.lane.mode), run.lane.transport, run.module): run.natively - _failing(run) for run in judged}
    for (mode, module), outcomes in natively.items():
        cells[mode, NATIVE, module] = sum(outcome.passed for outcome in outcomes.values())
    sums = [sum(count for key, count in cells.items() if key[:2] == column) for column in columns]
    lines = [
        "| | " + " | ".join(f"{_MODE_LABELS[mode]}, {transport}" for mode, transport in columns) + " |",
        "|---|" + "---:|" * len(columns),
        "| tests that pass | " + " | ".join(map(str, sums)) + " |",
    ]
    return "\n".join(lines) + "\n"


_MODE_LABELS = {"root": "root", "user-own": "user"}


def _transports(lanes: Sequence[Lane], mode: str) -> list[str]:
    return [lane.transport for lane in lanes if str(lane.mode) == mode]


def _failing(run: Judged) -> int:
    return len(run.listed) + len(run.new)


def _known_failures(judged: Sequence[Judged]) -> str:
    found = {(name, run.lane.transport) for run in judged for name in run.listed}
    lines = ["### Known failures\n", "[Differences](../reference/differences.md) explains the reasons.\n"]
    for reason in dict.fromkeys(listed.reason for listed in EXCEPTIONS):
        names = [
            f"  - `{listed.test}`" + ("" if (listed.test, listed.transport) in found else " (a race: passed this time)")
            for listed in EXCEPTIONS
            if listed.reason == reason
        ]
        over = ", ".join(dict.fromkeys(listed.transport for listed in EXCEPTIONS if listed.reason == reason))
        lines += [f"- Over {over}: {reason}", *names]
    return "\n".join(lines) + "\n"


def reruns(judged: Sequence[Judged]) -> str:
    """Return the list of the tests that were run again, or "" if there are none."""
    lanes: dict[tuple[str, str], list[str]] = {}
    for run in judged:
        for names, verdict in (
            (run.fickle, "sometimes fails natively too"),
            (run.once, "failed, then passed three times"),
            (run.new, "**not listed**"),
        ):
            for name in names:
                lanes.setdefault((name, verdict), []).append(str(run.lane))
    lines = [f"- `{name}` ({', '.join(where)}): {verdict}" for (name, verdict), where in lanes.items()]
    intro = "A test that fails without a listed cause is repeated, to tell a difference from a race in the test.\n"
    return "\n".join(["### Run again\n", intro, *lines]) + "\n" if lines else ""
