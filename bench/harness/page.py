"""The command line of the benchmarks that have a page in docs/: measures, saves the results and renders the page."""

import argparse
import datetime
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from types import FrameType

from ..report import comparisons
from . import cpu, machine, variants
from .lab import FULL, QUICK, Lab, Settings
from .paths import PAGES_DIR, PERFORMANCE, RESULTS_DIR, ROOT
from .procs import Procs, Unavailable
from .record import Run
from .sections import with_section

MAX_ROUNDS, MAX_SECONDS, MAX_HOSTS = 1000, 20, 100
MAX_SCALE = 10


@dataclass(frozen=True)
class Page:
    """A benchmark: its cases, how to measure them, and how to render its files in docs/."""

    name: str
    cases: Sequence[str]
    measure: Callable[[Lab, Sequence[str]], None]
    """Measures the given cases."""
    write: Callable[[Run], dict[str, str]]
    """Returns the contents of the page and of its charts, by file name.

    Text that begins with a second-level heading replaces only that section of its page.
    """
    file: str = PERFORMANCE
    """The file name of the page that has the benchmark's section."""
    networks: Sequence[str] = ()
    """The networks among which `--networks` chooses, if the benchmark allows that."""
    switches: Sequence[str] = ()
    """The networks of which `--compare` can add a variant."""
    has_hosts: bool = False
    """Whether `--hosts` sets the size of its cluster."""
    has_scale: bool = False
    """Whether `--scale` multiplies its loads."""
    details: Callable[[Run], str] | None = None
    """Renders figures for contributors, which are printed and belong to no page."""


def main(page: Page, argv: Sequence[str] | None = None) -> int:
    """Run the command line. Return 0 if everything was measured, 1 if not or unreliably, and 130 if interrupted."""
    args = _parser(page).parse_args(argv)
    is_full_run = not any((args.quick, args.only, args.networks, args.rounds, args.seconds, args.hosts, args.scale))
    results_file = RESULTS_DIR / f"{page.name}{'' if is_full_run else '-part'}.json"
    if not args.again:
        try:
            cases, networks = (list(dict.fromkeys(names)) for names in (args.only or page.cases, args.networks))
            text = _measure_to_json(page, cases, networks, args.compare, _settings(args))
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
    if compared := comparisons.markdown(run.results):
        print(compared, end="\n\n")
    published = replace(run, results=variants.published(run.results))
    if page.details and (details := page.details(published)):
        print(details, end="\n\n")
    files = page.write(published)
    target: Path | None = args.write or (PAGES_DIR if is_full_run and not args.no_write else None)
    steal = float(run.machine.get(machine.STEAL, 0))
    if target and not (args.write or args.again) and steal > machine.MAX_STEAL_PERCENT:
        print(
            f"bench: {page.file} was not rewritten, because the hypervisor withheld {steal:.0f} % of the processors' "
            "time: repeat the run later, or add --again to write these figures nevertheless",
            file=sys.stderr,
        )
        return 1
    if target:
        target.mkdir(parents=True, exist_ok=True)
        for name, content in files.items():
            is_section = content.startswith("## ")
            (target / name).write_text(with_section(_current_page(target, name), content) if is_section else content)
    else:
        print(files[page.file])
    gaps = list(run.results.gaps())
    for gap in gaps:
        print(f"bench: not measured: {', '.join(gap)}", file=sys.stderr)
    print(f"bench: {run.seconds:.0f} s; every figure is in {results_file}", file=sys.stderr)
    return 1 if gaps else 0


def _current_page(folder: Path, name: str) -> str:
    """Return the page that an earlier benchmark has written into the folder, or else the one in docs/."""
    return ((folder if (folder / name).exists() else PAGES_DIR) / name).read_text()


def _parser(page: Page) -> argparse.ArgumentParser:
    description = f"Measures, and rewrites a section of {page.file}. A partial or shortened run only prints it."
    parser = argparse.ArgumentParser(description=description)
    parser.set_defaults(networks=[], compare=[], hosts=None, scale=None)
    parser.add_argument("--quick", action="store_true", help="a short, rough run")
    for option, metavar, names in (("--only", "CASE,…", page.cases), ("--networks", "NAME,…", page.networks)):
        if names:
            choose = partial(_parse_names, names)
            parser.add_argument(option, action="extend", type=choose, metavar=metavar, help=", ".join(names))
    for option, limit, text in (
        ("--rounds", MAX_ROUNDS, "how often to measure each figure"),
        ("--seconds", MAX_SECONDS, "the length of a run of requests, and the least length of a stream"),
    ):
        parser.add_argument(option, type=partial(_parse_count, limit), metavar="N", help=f"{text} (1 to {limit})")
    if page.switches:
        text = f"measure {variants.SYNTAX} in the same rounds, and only print its figures (repeatable)"
        parse = partial(variants.parse, page.switches, page.cases)
        parser.add_argument("--compare", action="append", type=parse, metavar="VARIANT", help=text)
    if page.has_hosts:
        text = f"the number of hosts (1 to {MAX_HOSTS})"
        parser.add_argument("--hosts", type=partial(_parse_count, MAX_HOSTS), metavar="N", help=text)
    if page.has_scale:
        text = f"apply N times each load, and report memory, a bystander and the recovery (up to {MAX_SCALE})"
        parser.add_argument("--scale", type=partial(_parse_count, MAX_SCALE), metavar="N", help=text)
    parser.add_argument("--again", action="store_true", help="measure nothing: the page of the last whole run")
    output = parser.add_mutually_exclusive_group()
    output.add_argument("--write", type=Path, metavar="DIR", help="where the page goes (of a whole run: docs)")
    output.add_argument("--no-write", action="store_true", help="print the page, even of a whole run")
    return parser


def _parse_names(known: Sequence[str], text: str) -> list[str]:
    """Return the known names that a comma-separated list has, in either case."""
    spellings = {name.lower(): name for name in known}
    try:
        return [spellings[word.strip().lower()] for word in text.split(",")]
    except KeyError as error:
        raise argparse.ArgumentTypeError(f"{error} is unknown: choose from {', '.join(known)}") from None


def _parse_count(limit: int, text: str) -> int:
    if not (text.isdecimal() and 1 <= int(text) <= limit):
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number from 1 to {limit}")
    return int(text)


def _settings(args: argparse.Namespace) -> Settings:
    settings = QUICK if args.quick else FULL
    if args.seconds:
        transfer_s = settings.transfer_s * args.seconds / settings.requests_s
        stream_s = max(settings.stream_s, args.seconds)
        settings = replace(settings, requests_s=args.seconds, transfer_s=transfer_s, stream_s=stream_s)
    if args.scale:
        settings = replace(settings, scale=args.scale)
    return replace(settings, rounds=args.rounds or settings.rounds, hosts=args.hosts or settings.hosts)


def _measure_to_json(
    page: Page, cases: Sequence[str], networks: Sequence[str], compared: Sequence[variants.Variant], settings: Settings
) -> str:
    """Measure the cases and return the run as JSON."""
    signal.signal(signal.SIGINT, _interrupt)
    signal.signal(signal.SIGTERM, _interrupt)
    run = Run(datetime.date.today().isoformat(), machine.describe(), settings)
    started_at, ticks_before = time.monotonic(), cpu.read_ticks()
    with tempfile.TemporaryDirectory(prefix="appswitch-bench-") as folder, Procs() as procs:
        Path(folder).chmod(0o755)  # nginx's workers run as another user if root starts it
        page.measure(Lab(procs, Path(folder), run.settings, run.results, run.machine, networks, compared), cases)
    run.seconds = time.monotonic() - started_at
    run.machine[machine.STEAL] = f"{cpu.steal_percent(ticks_before, cpu.read_ticks()):.1f}"
    # Error messages contain paths, whose directories mean nothing to a reader of the page.
    return run.dump().replace(f"{folder}/", "").replace(f"{ROOT}/", "")


def _interrupt(number: int, frame: FrameType | None) -> None:
    # Ignore further signals, so that the cleanup is not interrupted.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    raise KeyboardInterrupt
