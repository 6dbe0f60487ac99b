"""Renders the section of docs/results/scale.md on the cost of signatures."""

from ..harness.record import Run
from ..harness.sections import replace_section
from .tables import figure, made, reflow

FILE, HEADING, NEXT_HEADING = "scale.md", "## Signatures", "## What limits the size of a cluster"
CASE = "signing"
HOSTS, ROWS = 5000, (10, 10_000)
SIGNED = "signed"
JOIN_TIME, LEDGER_SIZE, LOAD = "the new host merges all rows", "ledger: kB", "ledger: load it"
#: Changes per second, as in the page's previous section.
_RATE = 10


def taking(rows: int) -> str:
    return f"a change, for each other host, of {rows:,} rows"


def with_section(page: str, run: Run) -> str:
    """Return the page with this section replaced by this run's."""

    def median(cell: str) -> float:
        return run.results.median(CASE, cell, SIGNED) or 0.0

    def core_share(rows: int) -> str:
        return f"{100 * _RATE * median(taking(rows)) / 1000:.1f} %"

    start = (median(LOAD) + median(JOIN_TIME)) / 1000
    section = f"""
In a secure cluster, a host signs its rows of the service table each time they change, and the other hosts check them.
A signature covers all rows of a host, so a change costs more to check if its author has many rows. At {_RATE} changes a
second, every host spends {core_share(ROWS[0])} of a core on the checks if the authors have {ROWS[0]:,} rows each, but
{core_share(ROWS[-1])} if they have {ROWS[-1]:,}.

A host that starts must check the rows of all other hosts, and the *ledger*, which lists their certificates and
addresses. With {HOSTS:,} hosts, the ledger has {figure(median(LEDGER_SIZE), 0)} kB, and the checks take {start:.1f} s.
These figures are the processor time of the real code.

{made(run, "make bench WHAT=signing")}
"""
    return replace_section(page, HEADING, reflow(section), NEXT_HEADING)
