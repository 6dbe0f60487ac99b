"""Clusters of 10 to 16,000 simulated hosts: `python -m bench.simulation.scale [--quick] [--again] [--write DIR]`.

Writes docs/results/scale.md and docs/results/scale.svg. Each cell is a scene (scale_scenes.py) with its own seed, in a
process of its own.

The simulator is limited by time and memory, which both grow at least in proportion to the hosts. The scenes of 16,000
hosts take about 10 minutes of processor time, and the largest needs 0.7 GiB. AppSwitch itself cannot form a much larger
cluster (see the page). Addresses are not its limit: the default range of virtual IPs has 4 million addresses, and the
range for the tunnels of a secure cluster has 16 million.
"""

import argparse
import datetime
import json
import multiprocessing
import os
import resource
import signal
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor, as_completed
from pathlib import Path
from typing import Any

from ..harness import machine
from ..harness.paths import PAGES_DIR, RESULTS_DIR
from ..harness.sections import replace_section, section_of
from ..report import scale as report
from ..report import scale_plot, signing
from .scale_scenes import play

SIZES = (10, 100, 1000, 5000, 16_000)
LOSSES = (0.0, 0.1, 0.3)
MEMORY_CAP = 3 << 30
"""The bytes of data that the process of one scenario may use."""

Cell = tuple[str, dict[str, Any]]
_COUNTS = {  # by size; quick runs take a fraction
    "rows": {10: 1000, 100: 300, 1000: 20, 5000: 4, 16_000: 2},
    "missed": {10: (1, 100), 100: (2, 50), 1000: (20, 2), 5000: (20, 1), 16_000: (10, 1)},
    "everybody": {10: 20, 100: 8, 1000: 1, 5000: 1, 16_000: 1},
    "idle": {10: 300.0, 100: 60.0, 1000: 9.0, 5000: 2.0, 16_000: 0.3},
    "whole": {10: 300.0, 100: 60.0, 1000: 3.6, 5000: 0.54, 16_000: 0.15},
    "load": {10: 30.0, 100: 9.0, 1000: 3.0, 5000: 1.0, 16_000: 0.4},
}


def cells(quick: bool) -> Iterator[Cell]:
    """Yield each scenario to simulate with its arguments, slowest first."""
    fraction = 10 if quick else 1
    for size in reversed([size for size in SIZES if size < 1000 or not quick]):
        yield "everybody", {"size": size, "deaths": _COUNTS["everybody"][size]}
        yield "joining", {"size": size}
        for loss in LOSSES:
            yield "rows", {"size": size, "loss": loss, "count": _COUNTS["rows"][size] // fraction}
        victims, count = _COUNTS["missed"][size]
        yield "missed", {"size": size, "loss": LOSSES[-1], "victims": victims, "count": count // fraction}
        yield "load", {"size": size, "services": 10_000, "changes": 10.0, "seconds": _COUNTS["load"][size]}
        yield "idle", {"size": size, "seconds": _COUNTS["idle"][size]}
        yield "idle", {"size": size, "seconds": _COUNTS["whole"][size], "whole": True}
    seconds = 40.0 if quick else 80.0
    yield "lossy", {"size": 100, "loss": LOSSES[-1], "seconds": seconds}
    yield "slow", {"size": 50, "lag": 30.0, "seconds": seconds}
    yield "slow", {"size": 50, "lag": 16.0, "seconds": seconds, "paused": True}


def _prepare_worker() -> None:
    """Cap a worker's memory, and let it ignore Ctrl-C, because its parent terminates it."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_CAP, MEMORY_CAP))


def simulate(quick: bool, workers: int) -> report.Run:
    """Simulate all cells in a process pool."""
    started_at = time.monotonic()
    run = report.Run(datetime.date.today().isoformat(), machine.describe())
    context = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(workers, context, _prepare_worker, max_tasks_per_child=1) as pool:
        running = {
            pool.submit(play, name, arguments | {"seed": number + 1}): (name, arguments)
            for number, (name, arguments) in enumerate(cells(quick))
        }
        try:
            for done in as_completed(running):
                name, arguments = running[done]
                run.cells.append((name, arguments, done.result()))
                print(f"{name} {arguments}: {done.result()['seconds']:.0f} s", file=sys.stderr, flush=True)
        except BaseException:
            pool.shutdown(wait=False, cancel_futures=True)
            for process in multiprocessing.active_children():
                process.terminate()
                process.join()
            raise
    run.seconds = time.monotonic() - started_at
    return run


def main() -> int:
    parser = argparse.ArgumentParser(prog="bench.simulation.scale", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="up to 100 hosts, fewer repetitions")
    parser.add_argument("--again", action="store_true", help="simulate nothing: the page of the last run")
    parser.add_argument("--workers", type=int, default=min(2, os.cpu_count() or 1))
    parser.add_argument("--write", type=Path, metavar="DIR", help="default: docs; with --quick, build/bench")
    options = parser.parse_args()
    options.write = options.write or (RESULTS_DIR if options.quick else PAGES_DIR)
    results_file = RESULTS_DIR / f"scale{'-part' if options.quick else ''}.json"
    if not options.again:
        try:
            run = simulate(options.quick, options.workers)
        except KeyboardInterrupt:
            print("bench: interrupted; nothing was written", file=sys.stderr)
            return 130
        results_file.parent.mkdir(parents=True, exist_ok=True)
        results_file.write_text(json.dumps(vars(run), indent=1))
    elif not results_file.exists():
        print(f"bench: there is no {results_file}: simulate first, without --again", file=sys.stderr)
        return 1
    run = report.Run(**json.loads(results_file.read_text()))
    options.write.mkdir(parents=True, exist_ok=True)
    (options.write / "scale.svg").write_text(scale_plot.svg(run))
    signed = section_of((PAGES_DIR / signing.FILE).read_text(), signing.HEADING)  # signing.py writes it
    text = replace_section(report.markdown(run), signing.HEADING, signed, signing.NEXT_HEADING)
    (options.write / "scale.md").write_text(text)
    print(f"bench: {run.seconds:.0f} s; every figure is in {results_file}", file=sys.stderr)
    return 0


if __name__ == "__main__":
    sys.exit(main())
