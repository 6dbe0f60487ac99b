"""The single-host benchmarks: `python -m bench [--quick] [--only CASE]… [--again] [--write DIR]`. See host/."""

import os
import sys
from collections.abc import Callable, Sequence

from .harness import page
from .harness.lab import Lab
from .harness.paths import PERFORMANCE
from .harness.procs import Unavailable
from .harness.record import Run
from .host import allow_list, footprint, peers, startup, stores, table, transactions, web
from .report import host

CASES: dict[str, Callable[[Lab], None]] = {
    transactions.CASE: transactions.run,
    web.CASE: web.run,
    stores.CASE: stores.run,
    peers.CASE: peers.run,
    startup.CASE: startup.run,
    footprint.CASE: footprint.run,
    table.CASE: table.run,
}
if os.geteuid() == 0:
    CASES[allow_list.CASE] = allow_list.run


def measure(lab: Lab, cases: Sequence[str]) -> None:
    """Run the cases in order. Skip and report a case that cannot run, e.g. because a tool is missing."""
    for case in cases:
        try:
            CASES[case](lab)
        except Unavailable as error:
            lab.skip(case, ["all"], "all", str(error))


def write(run: Run) -> dict[str, str]:
    """Return this benchmark's section of docs/results/performance.md, by file name."""
    return {PERFORMANCE: host.markdown(run)}


PAGE = page.Page("benchmarks", list(CASES), measure, write)

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
