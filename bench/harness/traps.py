"""Derives the trapped calls for each request, and how many entered Python, from a switch's counters. Pure.

*Traps* are the system calls that the switch answered. Those *in Python* left the compiled core, as did the *other
events*, such as a connect that failed. The relay's work on datagrams and forwarded lookups is in neither count.
"""

from collections.abc import Mapping

from .stats import Results

TRAPS, IN_PYTHON, EVENTS = COLUMNS = "traps", "of them in Python", "other events in Python"

Counters = Mapping[str, int]
"""The `counters` of `appswitch status --all -o json`."""


def traps_case(case: str) -> str:
    """Return the name under which the counts of `case` are recorded. Its variants are COLUMNS."""
    return f"{case} traps"


def record(results: Results, case: str, cell: str, before: Counters, after: Counters, requests: float) -> None:
    """Add a sample of each count: its growth, divided by the requests that were made meanwhile."""
    traps, in_core, events = (after[name] - before[name] for name in ("traps", "core_calls", "python_events"))
    # A call in progress has been counted as a trap, but not yet as the core's.
    for column, count in zip(COLUMNS, (traps, max(0, traps - in_core), events), strict=True):
        results.add(traps_case(case), cell, column, count / requests)
