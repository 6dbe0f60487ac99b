"""Compares the tests of libuv, Node and Twisted natively and under AppSwitch, for docs/results/compatibility.md.

Exit status: 1 when a test that passes natively fails under AppSwitch and is not listed in causes.py.

The tests come from Debian's source packages and from PyPI, and run in network namespaces without a route out.
"""

import argparse
import contextlib
import os
import re
import sys
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from bench.harness.origin import origin

from support.command import installed_command
from support.hosts import Hosts

from .. import page
from ..compare import beside_native
from ..lanes import NATIVE, Runs
from ..outcomes import Outcomes
from ..verdicts import Judged
from . import causes, report
from .catalog import SUITES, Suite
from .lanes import LANES, LaneHost


def main() -> int:
    options = _options()
    if os.geteuid() != 0:
        print("Only root can run these tests: they need network namespaces.", file=sys.stderr)
        return 2
    selection = {}
    for suite in (SUITES[name] for name in options.suite):
        suite.install()
        if tests := [test for test in suite.tests() if re.search("|".join(options.tests), test)]:
            selection[suite] = tests
    if not selection:
        print("No test matches.", file=sys.stderr)
        return 2
    if options.list:
        print(*(test for tests in selection.values() for test in tests), sep="\n")
        return 0
    lanes = list(dict.fromkeys((NATIVE, *options.lane)))
    runs = Runs()
    with contextlib.closing(Hosts(len(lanes), lambda _: installed_command())) as namespaces:
        hosts = {lane: LaneHost(lane, host, runs) for lane, host in zip(lanes, namespaces, strict=True)}
        judged = _compare(selection, hosts, runs, options)
        return _report(judged, {suite.name: suite.heading() for suite in selection}, options)


def _compare(
    selection: Mapping[Suite, Sequence[str]], hosts: Mapping[str, LaneHost], runs: Runs, options: argparse.Namespace
) -> list[Judged[str]]:
    def play(suite: Suite, lane: str) -> Outcomes:
        started = time.monotonic()
        outcomes = hosts[lane].play(suite, selection[suite])
        failed = [test for test, outcome in outcomes.items() if not outcome.passed and outcome.what != "skipped"]
        if lane == NATIVE and failed:  # A chance failure would take the test out of the comparison.
            outcomes |= hosts[lane].play(suite, failed)
        for test, outcome in outcomes.items() if options.verbose else ():
            output = "" if outcome.passed else f"\n{outcome.told}"
            print(f"{test} ({lane}): {outcome.what} in {outcome.seconds:.1f} s{output}")
        passed = sum(outcome.passed for outcome in outcomes.values())
        seconds = time.monotonic() - started
        print(f"{suite.name}, {lane}: {passed} of {len(outcomes)} passed in {seconds:.0f} s", flush=True)
        return outcomes

    def judge(suite: Suite, lane: str) -> Judged[str]:
        reruns = (partial(hosts[name].play, suite) for name in (NATIVE, lane))
        return beside_native(lane, suite.name, played[suite, NATIVE], played[suite, lane], causes.known(lane), *reruns)

    jobs = [(suite, lane) for suite in selection for lane in hosts]
    with ThreadPoolExecutor(options.jobs) as pool:
        try:
            played = dict(zip(jobs, pool.map(lambda job: play(*job), jobs), strict=True))
            return list(pool.map(lambda job: judge(*job), [job for job in jobs if job[1] != NATIVE]))
        except BaseException:
            runs.stop()
            raise


def _report(judged: Sequence[Judged[str]], headings: Mapping[str, str], options: argparse.Namespace) -> int:
    if not judged:
        return 0
    if options.complete:
        page.write(
            page.PATH, report.HEADING, report.markdown(judged, headings, origin("make check WHAT=suites-projects"))
        )
    status = page.summarize(judged)
    print(f"\n{report.table(judged, headings)}", end="")
    return status


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="suites.projects", description=__doc__)
    parser.add_argument("tests", nargs="*", metavar="PATTERN", help="only tests whose names match a regular expression")
    parser.add_argument("--suite", action="append", choices=SUITES, help="which suites (default: all)")
    parser.add_argument(
        "--lane", action="append", choices=(NATIVE, *LANES), help="which lanes, beside the native one (default: all)"
    )
    parser.add_argument(
        "--jobs", type=int, default=(os.cpu_count() or 1) + 1, help="runs at once (default: %(default)s)"
    )
    parser.add_argument("--list", action="store_true", help="print the names of the tests, and run none")
    parser.add_argument("--verbose", action="store_true", help="print each outcome, and the output of each failure")
    options = parser.parse_args()
    options.complete = not (options.tests or options.suite or options.lane)
    options.suite = options.suite or list(SUITES)
    options.lane = options.lane or list(LANES)
    return options


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
