"""The command line of a benchmark that has a page: measure, keep every figure, write the page or print it."""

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
KEPT = ROOT / "build" / "bench"


@dataclass(frozen=True)
class Page:
    """What is measured, and the files below docs/ that tell of it."""

    name: str
    cases: Sequence[str]
    measure: Callable[[Lab, Sequence[str]], None]
    """Measure these cases."""
    write: Callable[[Run], dict[str, str]]
    """The page, NAME.md, and its pictures, by their names."""
    part_of: str = ""
    """The page's file, if this is only one section of it."""

    @property
    def file(self) -> str:
        return self.part_of or f"{self.name}.md"


def main(page: Page, argv: Sequence[str] | None = None) -> int:
    """Exit code 0 when all was measured, 1 when something could not be, 130 when interrupted."""
    parser = argparse.ArgumentParser(description=f"Measures, and writes {page.file}.")
    parser.add_argument("--quick", action="store_true", help="a short, rough run")
    parser.add_argument("--only", action="append", choices=page.cases, metavar="CASE", help=", ".join(page.cases))
    parser.add_argument("--again", action="store_true", help="measure nothing: the page of the last whole run")
    parser.add_argument("--write", type=Path, metavar="DIR", help="where the page goes (of a whole run: docs)")
    args = parser.parse_args(argv)
    whole = not (args.quick or args.only)
    kept = KEPT / f"{page.name}{'' if whole else '-part'}.json"
    if not args.again:
        try:
            text = _measured(page, args.only or page.cases, args.quick)
        except KeyboardInterrupt:
            print("bench: interrupted; everything it started was ended, nothing was written", file=sys.stderr)
            return 130
        except Unavailable as error:
            print(f"bench: {error}", file=sys.stderr)
            return 1
        kept.parent.mkdir(parents=True, exist_ok=True)
        kept.write_text(text)
    elif not kept.exists():
        print(f"bench: there is no {kept}: measure first, without --again", file=sys.stderr)
        return 1
    run = Run.load(kept.read_text())
    files = page.write(run)
    target: Path | None = args.write or (ROOT / "docs" if whole else None)
    if target:
        target.mkdir(parents=True, exist_ok=True)
        for name, content in files.items():
            (target / name).write_text(content)
    else:
        print(files[page.file])
    gaps = list(run.results.gaps())
    for gap in gaps:
        print(f"bench: not measured: {', '.join(gap)}", file=sys.stderr)
    print(f"bench: {run.seconds:.0f} s; every figure is in {kept}", file=sys.stderr)
    return 1 if gaps else 0


def _measured(page: Page, cases: Sequence[str], quick: bool) -> str:
    """The run as it is kept."""
    signal.signal(signal.SIGINT, _interrupt)
    signal.signal(signal.SIGTERM, _interrupt)
    run = Run(datetime.date.today().isoformat(), machine.describe(), QUICK if quick else FULL)
    began = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="appswitch-bench-") as folder, Procs() as procs:
        Path(folder).chmod(0o755)  # nginx's workers are another user when it is started by root
        page.measure(Lab(procs, Path(folder), run.settings, run.results, run.machine), cases)
    run.seconds = time.monotonic() - began
    # Reasons name files; where these were says nothing.
    return run.dump().replace(f"{folder}/", "").replace(f"{ROOT}/", "")


def _interrupt(number: int, frame: FrameType | None) -> None:
    # Only once: cleaning up must not be interrupted in its turn.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    raise KeyboardInterrupt
