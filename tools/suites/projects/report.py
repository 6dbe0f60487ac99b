"""Renders the section of docs/results/compatibility.md about libuv, Node and Twisted. It does no I/O."""

from collections.abc import Mapping, Sequence

from ..report import fill, reruns
from ..verdicts import Judged
from .causes import CAUSES

HEADING = "## libuv, Node and Twisted"

_METHOD = """
The tests run as root. *seccomp*, *ptrace* and *kernel* are the
[generators](../reference/generators.md#choose-a-generator); *tcp* and *unix* are seccomp with that `--transport`. Tests
that address other hosts, use multicast or fail natively are excluded.
"""


def markdown(judged: Sequence[Judged[str]], headings: Mapping[str, str], origin: str) -> str:
    """Return the section. `headings` names the row of each suite; `origin` states the commit and the machine."""
    parts = (f"{origin}\n", fill(_METHOD), table(judged, headings), _causes(judged), reruns(judged))
    return "\n".join(filter(None, parts))


def table(judged: Sequence[Judged[str]], headings: Mapping[str, str]) -> str:
    """Return the number of tests that pass, for each suite and lane."""
    lanes = list(dict.fromkeys(run.lane for run in judged))

    def row(heading: str, runs: Sequence[Judged[str]]) -> str:
        natively = sum({run.module: run.natively for run in runs}.values())
        failing = [sum(len(run.listed) + len(run.new) for run in runs if run.lane == lane) for lane in lanes]
        return f"| {heading} | {natively} | " + " | ".join(str(natively - count) for count in failing) + " |"

    lines = [f"| tests that pass | natively | {' | '.join(lanes)} |", "|---|---:|" + "---:|" * len(lanes)]
    lines += [row(heading, [run for run in judged if run.module == suite]) for suite, heading in headings.items()]
    return "\n".join([*lines, row("**all**", judged)]) + "\n"


def _causes(judged: Sequence[Judged[str]]) -> str:
    lines = []
    for cause in CAUSES:
        found = {test for run in judged if run.lane in cause.lanes for test in run.listed}
        if tests := [f"  - `{test}`" for test in cause.tests if test in found]:
            lines += [f"- {cause.text} ({', '.join(cause.lanes)}):", *tests]
    return "\n".join(lines) + "\n" if lines else ""
