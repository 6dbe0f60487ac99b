"""The command line of the benchmarks that have a page in docs/: measures, saves the results and renders the page."""

from __future__ import annotations

import argparse
import datetime
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from types import FrameType

from . import machine
from .lab import FULL, HERE, QUICK, Lab
from .procs import Procs, Unavailable
from .record import Run

ROOT = HERE.parent
RESULTS_DIR = ROOT / "build" / "bench"


@dataclass(frozen=True)
class Page:
    """A benchmark: its cases, how to measure them, and how to render its files in docs/."""

    name: str
    cases: Sequence[str]
    measure: Callable[[Lab, Sequence[str]], None]
    """Measures the given cases."""
    write: Callable[[Run], dict[str, str]]
    """Returns the contents of the page, NAME.md, and of its charts, by file name."""
    part_of: str = ""
    """The page's file name, if this benchmark writes only one section of it."""

    @property
    def file(self) -> str:
        return self.part_of or f"{self.name}.md"


def main(page: Page, argv: Sequence[str] | None = None) -> int:
    """Run the command line. Return 0 if everything was measured, 1 if something was not, and 130 if interrupted."""
    parser = argparse.ArgumentParser(description=f"Measures, and writes {page.file}.")
    parser.add_argument("--quick", action="store_true", help="a short, rough run")
    parser.add_argument("--only", action="append", choices=page.cases, metavar="CASE", help=", ".join(page.cases))
    parser.add_argument("--again", action="store_true", help="measure nothing: the page of the last whole run")
    parser.add_argument("--write", type=Path, metavar="DIR", help="where the page goes (of a whole run: docs)")
    args = parser.parse_args(argv)
    is_full_run = not (args.quick or args.only)
    results_file = RESULTS_DIR / f"{page.name}{'' if is_full_run else '-part'}.json"
    if not args.again:
        try:
            text = _measure_to_json(page, args.only or page.cases, args.quick)
        except KeyboardInterrupt:
            print("bench: interrupted; everything it started was ended, nothing was written", file=sys.stderr)
            return 130
        except Unavailable as error:
            print(f"bench: {error}", file=sys.stderr)
            return 1
        results_file.parent.mkdir(parents=True, exist_ok=True)
        results_file.write_text(text)
    elif not results_file.exists():
        print(f"bench: there is no {results_file}: measure first, without --again", file=sys.stderr)
        return 1
    run = Run.load(results_file.read_text())
    files = page.write(run)
    target: Path | None = args.write or (ROOT / "docs" if is_full_run else None)
    if target:
        target.mkdir(parents=True, exist_ok=True)
        for name, content in files.items():
            (target / name).write_text(content)
    else:
        print(files[page.file])
    gaps = list(run.results.gaps())
    for gap in gaps:
        print(f"bench: not measured: {', '.join(gap)}", file=sys.stderr)
    print(f"bench: {run.seconds:.0f} s; every figure is in {results_file}", file=sys.stderr)
    return 1 if gaps else 0


def _measure_to_json(page: Page, cases: Sequence[str], quick: bool) -> str:
    """Measure the cases and return the run as JSON."""
    signal.signal(signal.SIGINT, _interrupt)
    signal.signal(signal.SIGTERM, _interrupt)
    run = Run(datetime.date.today().isoformat(), machine.describe(), QUICK if quick else FULL)
    started_at = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="appswitch-bench-") as folder, Procs() as procs:
        Path(folder).chmod(0o755)  # nginx's workers run as another user if root starts it
        page.measure(Lab(procs, Path(folder), run.settings, run.results, run.machine), cases)
    run.seconds = time.monotonic() - started_at
    # Error messages contain paths, whose directories mean nothing to a reader of the page.
    return run.dump().replace(f"{folder}/", "").replace(f"{ROOT}/", "")


def _interrupt(number: int, frame: FrameType | None) -> None:
    # Ignore further signals, so that the cleanup is not interrupted.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    raise KeyboardInterrupt
