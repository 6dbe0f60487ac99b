"""Renders the section of docs/results/scale.md on the cost of signatures."""

from __future__ import annotations

from ..harness.record import Run
from ..harness.sections import replace_section
from .tables import figure, machine, other_load, reflow, spread, table

FILE, HEADING, NEXT_HEADING = "scale.md", "## Signatures", "## What limits the size of a cluster"
CASE = "signing"
HOSTS, ROWS = 5000, (10, 1000, 10_000)
UNSIGNED, SIGNED = VARIANTS = "unsigned", "signed"

SENT, CHANGE_CHECKS = "a change: bytes that each host sends", "… signatures that each host checks"
JOIN_SENT, JOIN_CHECKS = "a join: kB of members and rows for the new host", "… signatures that each other host checks"
NEW_CHECKS, JOIN_TIME = "… signatures that the new host checks", "the new host merges all rows"
LEDGER_SIZE = "ledger: kB"
LOAD, ADD = "ledger: load it", "ledger: add a host, recompute members and digest"
#: Changes per second, as in the page's previous section.
_RATE = 10


def making(rows: int) -> str:
    return f"a change, for its author with {rows:,} rows"


def taking(rows: int) -> str:
    return f"… for each other host, of {rows:,} rows"


def with_section(page: str, run: Run) -> str:
    """Return the page with this section replaced by this run's."""

    def row(cell: str, digits: int | None = None) -> list[str]:
        found = (run.results.get(CASE, cell, variant) for variant in VARIANTS)
        return [cell, *(spread(one, digits) if one.samples else "" for one in found)]

    def median(cell: str) -> float:
        return run.results.median(CASE, cell, SIGNED) or 0.0

    def core_share(rows: int) -> str:
        return f"{100 * _RATE * median(taking(rows)) / 1000:.1f} %"

    counted = [row(SENT, 0), row(CHANGE_CHECKS, 1), row(JOIN_SENT, 0), row(NEW_CHECKS, 0), row(JOIN_CHECKS, 1)]
    timed = [row(cell(rows)) for rows in ROWS for cell in (making, taking)] + [*map(row, (JOIN_TIME, LOAD, ADD))]
    start = (median(LOAD) + median(JOIN_TIME)) / 1000
    section = f"""
In a secure cluster, a host signs its rows of the service table each time they change, and the other hosts check the
signature. All hosts also keep a *ledger*, which lists each host's certificate and address. For {HOSTS:,} hosts, the
ledger takes {figure(median(LEDGER_SIZE), 0)} kB.

The first table counts bytes and signature checks in a simulated cluster with one row on each host. The simulation
leaves out WireGuard and the TLS connections that carry the ledger.

{table([f"{HOSTS:,} hosts, simulated", *VARIANTS], counted)}

The second table shows the processor time of the real code. Each figure is the median of {run.settings.rounds} runs,
with the lowest and the highest in brackets.

{table(["ms of processor time", *VARIANTS], timed)}

A signature covers all rows of a host, so a change costs more to check if its author has many rows. At {_RATE} changes a
second, every host spends {core_share(ROWS[0])} of a core on them if the authors have {ROWS[0]:,} rows each, but
{core_share(ROWS[-1])} if they have {ROWS[-1]:,}.

A host that starts must check the whole ledger and the rows of all other hosts. With {HOSTS:,} hosts, that takes
{start:.1f} s.

`make sim-signing` writes this section. Measured on {run.date}: {machine(run.machine)}. {other_load(run.machine)}
"""
    return replace_section(page, HEADING, reflow(section), NEXT_HEADING)
