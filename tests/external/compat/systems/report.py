"""Renders the section of docs/results/compatibility.md about whole systems. It does no I/O."""

from collections.abc import Mapping
from typing import NamedTuple

from bench.harness.sections import fill

from ..report import section, table
from .catalog import System
from .runs import LOST_HOST, ONE_HOST, THREE_HOSTS

HEADING = "## Whole systems"
HEAD = """
{origin}

Each system is an [application](../guides/apps.md) whose settings say `localhost`. An ordinary user starts the same
app.toml on one host, and with `--only` on three hosts of a secure cluster. The hosts are network namespaces, each with
its own copy of the folder. A run fails if AppSwitch prints a warning or denies a connection.

Airflow is [the example](../../examples/airflow/app.toml). After its check on three hosts, the broker's host is
disconnected and killed while the workers are idle. The command of
[the deploy guide](../guides/deploying.md#move-a-stateful-part) starts the broker elsewhere. The check must then pass
again, without a restart of any other part.
"""


class Outcome(NamedTuple):
    """A system's versions by package, and for each stage that was run the reason for its failure, or ""."""

    system: System
    versions: Mapping[str, str]
    reasons: Mapping[str, str]


def markdown(outcomes: list[Outcome], origin: str) -> str:
    """Return the section's text. `origin` states the date, the commit and the machine."""
    stages = (ONE_HOST, THREE_HOSTS, LOST_HOST)
    rows = [
        [_programs(each), each.system.checked, *(_cell(each.reasons.get(stage)) for stage in stages)]
        for each in outcomes
    ]
    failures = [
        fill(f"- {each.system.name}, {stage}: {reason}").replace("\n", "\n  ")
        for each in outcomes
        for stage, reason in each.reasons.items()
        if reason
    ]
    parts = [HEAD.format(origin=origin), table(["system", "check", *stages], rows), section("Failed systems", failures)]
    return "\n\n".join(part.strip() for part in parts if part) + "\n"


def _programs(outcome: Outcome) -> str:
    return ", ".join(f"{name} {outcome.versions[package]}" for name, package in outcome.system.programs.items())


def _cell(reason: str | None) -> str:
    return "" if reason is None else "**fails**" if reason else "passes"
