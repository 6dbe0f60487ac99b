"""Run the release gate, or the named checks (as root). Those that have passed with this commit are not run again."""

import argparse
import contextlib
import ctypes
import fcntl
import math
import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from . import revision
from .checks import CHECKOUT, PERIODIC, Check, all_checks, named
from .results import FOLDER, PASSED, Results, proves
from .runner import Runner

_PR_SET_PDEATHSIG = 1
#: An emulated machine takes 4 GiB.
_MEMORY_PER_JOB = 5 << 30


def _default_jobs() -> int:
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return max(1, min(len(os.sched_getaffinity(0)) + 1, memory // _MEMORY_PER_JOB))


def _gate(checks: Sequence[Check]) -> list[Check]:
    return [check for check in checks if not check.is_periodic]


def _minutes(text: str) -> float:
    with contextlib.suppress(ValueError):
        if float(text) > 0:
            return float(text)
    raise argparse.ArgumentTypeError(f"{text!r} is not a positive number of minutes")


def _parse_arguments(checks: Sequence[Check]) -> argparse.Namespace:
    parser = argparse.ArgumentParser("make check-release CHECKS=", description=__doc__)
    parser.add_argument(
        "names", nargs="*", metavar="CHECK", help="periodic, soak or soak/app-model (default: the gate)"
    )
    parser.add_argument(
        "--oldest",
        type=_minutes,
        metavar="MINUTES",
        help="run the periodic checks, or the named ones, whose last result is oldest, as many as fit into this time",
    )
    parser.add_argument("--without", action="append", default=[], metavar="CHECK", help="leave it out (repeatable)")
    parser.add_argument("--list", action="store_true", help="only print the table")
    parser.add_argument("--again", action="store_true", help="also run checks that have passed")
    parser.add_argument("--jobs", type=int, default=_default_jobs(), help="light checks at once (default: %(default)s)")
    args = parser.parse_intermixed_args()
    default = named(checks, PERIODIC) if args.oldest else _gate(checks)
    try:
        wanted = [check for name in args.names for check in named(checks, name)] or default
        unwanted = [check for name in args.without for check in named(checks, name)]
    except ValueError as error:
        parser.error(str(error))
    args.chosen = [check for check in checks if check in wanted and check not in unwanted]
    if not args.chosen:
        parser.error("--without leaves no check to run")
    if os.geteuid() != 0 and not args.list:
        parser.error("run this as root, because other users cannot run all tests")
    return args


def _have_passed(checks: Sequence[Check], commit: str, results: Results) -> bool:
    return all(each and (each.outcome, each.commit) == (PASSED, commit) for each in map(results.load, checks))


def _run(args: argparse.Namespace, checkout: Path, results: Results) -> list[Check]:
    """Run the chosen checks that are due, and return those for which `--oldest` left no time."""
    # A shell's background job ignores SIGINT, and the checks would inherit that.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGTERM, 0, 0, 0)  # stop if make is killed
    results.folder.mkdir(parents=True, exist_ok=True)
    with (results.folder / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            print("Waiting for another run in this checkout to end.", flush=True)
            fcntl.flock(lock, fcntl.LOCK_EX)
        commit = revision.current(checkout)
        due = [check for check in args.chosen if args.again or not proves(results.load(check), commit)]
        if args.oldest:
            due = results.oldest_first(due)
        return Runner(checkout, results, lock.fileno()).run(due, args.jobs, 60 * (args.oldest or math.inf))


def _print_summary(checks: Sequence[Check], checkout: Path, results: Results) -> None:
    commit = revision.current(checkout)
    gate = _gate(checks)
    passed = sum(proves(results.load(check), commit) for check in gate)
    print(f"\n{results.table('PERIODIC CHECK', named(checks, PERIODIC))}\n\n{results.table('GATE', gate)}\n")
    print(f"{passed} of the gate's {len(gate)} checks have passed with commit {commit}. Logs: {FOLDER}/CHECK.log")
    if pages := revision.rewritten_pages(checkout):
        print(f"Review and commit the rewritten pages, which keeps these results valid: {', '.join(pages)}")


def main(checks: Sequence[Check], checkout: Path) -> int:
    """Return 0 if all chosen checks have passed, apart from those for which `--oldest` left no time."""
    args = _parse_arguments(checks)
    results = Results(checkout)
    status = 0
    if not args.list:
        try:
            if postponed := _run(args, checkout, results):
                print(f"There was no time for these checks, oldest first: {', '.join(each.name for each in postponed)}")
            expected = [check for check in args.chosen if check not in postponed]
            status = 0 if _have_passed(expected, revision.current(checkout), results) else 1
        except KeyboardInterrupt:
            print("Interrupted. The next run continues with the checks that have not passed.")
            status = 130
    _print_summary(checks, checkout, results)
    return status


if __name__ == "__main__":
    try:
        sys.exit(main(all_checks(), CHECKOUT))
    except subprocess.CalledProcessError:
        sys.exit("git cannot identify the code: see above. Run the checks in a clone with its whole history.")
    except KeyboardInterrupt:
        sys.exit(130)
