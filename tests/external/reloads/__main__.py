"""`python -m external.reloads [KIND…]`: prints the failed requests of each kind of reload in each lane. Needs root.

The exit status is 1 if a cell is clearly worse than native, or could not be measured.
"""

import argparse
import os
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from fnmatch import fnmatch
from itertools import product

from support.command import installed_command
from support.hosts import Hosts

from .cell import LANES, NATIVE, PLACES, Outcomes, failures, form_cluster, is_clearly_worse, measure
from .servers import KINDS

_LINE = "{:24} {:8} {:>11} {:>11} {:>11} {:>7}  {}"


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m external.reloads", description=__doc__)
    parser.add_argument("kinds", nargs="*", metavar="KIND", default=["*"], help=f"a pattern for: {', '.join(KINDS)}")
    parser.add_argument("--lane", action="append", choices=LANES[1:], help="only this generator (repeatable)")
    parser.add_argument("--count", type=int, default=100, help="reloads in each cell (100)")
    parser.add_argument("--jobs", type=int, default=2, help="cells at the same time (2)")
    arguments = parser.parse_args()
    kinds = [kind for kind in KINDS if any(fnmatch(kind, pattern) for pattern in arguments.kinds)]
    if not kinds or os.geteuid() != 0:
        parser.error("it needs root" if kinds else "no kind of reload matches")
    cells = list(product(kinds, dict.fromkeys((NATIVE, *(arguments.lane or LANES)))))
    print(f"Failed requests / all requests, in {arguments.count} reloads")
    print(_LINE.format("reload", "lane", *PLACES, "seconds", ""), flush=True)
    with closing(Hosts(3, lambda _: installed_command(), networks=2)) as lab:
        form_cluster(lab)

        def run(number: int, cell: tuple[str, str]) -> tuple[Outcomes | str, float]:
            began = time.monotonic()
            try:
                return measure(lab, number, *cell, arguments.count), time.monotonic() - began
            except (AssertionError, OSError) as error:
                return str(error), time.monotonic() - began

        pool, native, passed = ThreadPoolExecutor(arguments.jobs), None, True
        try:
            results = pool.map(run, range(1, len(cells) + 1), cells)
            for (kind, lane), (result, seconds) in zip(cells, results, strict=True):
                native = result if lane == NATIVE else native
                passed &= _report(kind, lane, result, native, seconds)
        finally:
            pool.shutdown(cancel_futures=True)
    return 0 if passed else 1


def _report(kind: str, lane: str, result: Outcomes | str, native: Outcomes | str, seconds: float) -> bool:
    """Print a cell, whose result may be an error message, and return whether it has passed."""
    if isinstance(result, str):
        print(_LINE.format(kind, lane, *"---", round(seconds), f"ERROR: {result}"), flush=True)
        return False
    is_worse = not isinstance(native, str) and is_clearly_worse(result, native)
    notes = [f"{count} {outcome}" for outcome, count in sum(result, Counter()).items() if outcome != "ok"]
    counts = (f"{failures(outcomes)}/{outcomes.total()}" for outcomes in result)
    print(_LINE.format(kind, lane, *counts, round(seconds), ", ".join(["WORSE"] * is_worse + notes)), flush=True)
    return not is_worse


if __name__ == "__main__":
    sys.exit(main())
