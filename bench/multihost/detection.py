"""`make bench WHAT=detection`: measures how soon five hosts notice that a host has died, hangs, is slow or is cut off.

It writes a section of docs/results/performance.md.
It uses the tests' hosts, which are network namespaces.

Each round of a case has a new cluster. The slow cases run several clusters at a time.
"""

import contextlib
import os
import signal
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from appswitch.table.store import Table
from support.delay import delaying
from support.hosts import Host, Hosts

from ..harness import page
from ..harness.lab import Lab, need
from ..harness.procs import Unavailable, until
from ..harness.switch import command
from ..report import detection as report
from ..report.detection import FAILED, ISOLATED, RECOVERED, SUSPECT

_HOSTS, _TIMEOUT, _POLL_INTERVAL = 5, 120.0, 0.02

Figures = dict[str, float]


class Scenario:
    """A running cluster. The fault is injected into the host `last`, and false alarms are counted for `window` s."""

    def __init__(self, stack: contextlib.ExitStack, timings: str, window: float) -> None:
        self.hosts = stack.enter_context(contextlib.closing(Hosts(_HOSTS, lambda person: Path(command()))))
        self.hosts.up("--timings", timings)
        *self.others, self.last = self.hosts
        self.window = window
        self._tables = {}
        for host in self.hosts:
            stack.callback(host.namespace.pass_all)
            self._tables[host] = Table(str(host.run_dir / "table"), readonly=True)
            stack.callback(self._tables[host].close)

    def _states(self, observer: Host) -> dict[str, str]:
        """Return the state of each member as `observer` sees it, by address."""
        return {row["address"]: row["state"] for row in self._tables[observer].members().values()}

    def time_until(
        self, state: str, since: float, observers: Sequence[Host] = (), subjects: Sequence[Host] = ()
    ) -> float:
        """Return the seconds until each observer has seen each subject in `state`. By default, `last` is observed."""
        waiting = {(host, other) for host in observers or self.others for other in subjects or [self.last]}

        def all_have_seen() -> bool:
            waiting.difference_update([pair for pair in waiting if self._states(pair[0]).get(pair[1].address) == state])
            return not waiting

        until(all_have_seen, f"the change to {state}", _TIMEOUT, _POLL_INTERVAL)
        return time.monotonic() - since

    def count_alarms(self) -> Figures:
        """Count how often any host marks another as failed or as suspect."""
        counts = {FAILED: 0.0, SUSPECT: 0.0}
        before: set[tuple[Host, str, str]] = set()
        end = time.monotonic() + self.window
        while time.monotonic() < end:
            now = {(host, *member) for host in self.hosts for member in self._states(host).items()}
            for _, _, state in now - before:
                if state in counts:
                    counts[state] += 1
            before = now
            time.sleep(_POLL_INTERVAL)
        return counts


def kill(scenario: Scenario) -> Figures:
    scenario.last.kill()
    return {FAILED: scenario.time_until(FAILED, time.monotonic())}


def down(scenario: Scenario) -> Figures:
    start = time.monotonic()
    with ThreadPoolExecutor(1) as pool:  # the others may notice before the command returns
        stopped = pool.submit(scenario.last.control, "down")
        seconds = scenario.time_until(report.LEFT, start)
        stopped.result()
    return {report.LEFT: seconds}


@contextlib.contextmanager
def _stopped(pids: list[int]) -> Iterator[None]:
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def hang(scenario: Scenario) -> Figures:
    with _stopped(scenario.last.processes()):
        failed = scenario.time_until(FAILED, time.monotonic())
    return {FAILED: failed, RECOVERED: scenario.time_until("alive", time.monotonic())}


def short_hang(scenario: Scenario) -> Figures:
    """Stop the host for less time than it takes to be marked as failed."""
    with ThreadPoolExecutor(1) as pool:
        counts = pool.submit(scenario.count_alarms)
        with _stopped(scenario.last.processes()):
            time.sleep(2.0)
        return counts.result()


def slow(scenario: Scenario) -> Figures:
    with delaying(scenario.last.namespace, 0.05, 0.15):
        return scenario.count_alarms()


def slower(scenario: Scenario) -> Figures:
    with delaying(scenario.last.namespace, 0.4, 0.8):
        return scenario.count_alarms()


def loss(scenario: Scenario) -> Figures:
    for host in scenario.hosts:
        host.namespace.drop("numgen random mod 100 < 30")
    return scenario.count_alarms()


def one_pair(scenario: Scenario) -> Figures:
    scenario.last.namespace.drop(f"ip saddr {scenario.others[0].address}")
    return scenario.count_alarms()


def no_input(scenario: Scenario) -> Figures:
    """Drop all TCP and UDP packets that the host receives."""
    scenario.last.namespace.drop("meta l4proto { tcp, udp }")
    return _time_isolation(scenario)


def no_output(scenario: Scenario) -> Figures:
    """Drop all packets that the host sends."""
    for host in scenario.others:
        host.namespace.drop(f"ip saddr {scenario.last.address}")
    return _time_isolation(scenario)


def _time_isolation(scenario: Scenario) -> Figures:
    """Return the seconds until the others mark the host as failed, and until it marks all of them as failed."""
    start = time.monotonic()
    failed = scenario.time_until(FAILED, start)
    return {FAILED: failed, ISOLATED: scenario.time_until(FAILED, start, [scenario.last], scenario.others)}


def split(scenario: Scenario) -> Figures:
    near, far = scenario.others[:2], [*scenario.others[2:], scenario.last]
    scenario.hosts.split(near, far)
    failed = scenario.time_until(FAILED, time.monotonic(), near, far)
    scenario.hosts.heal()
    return {FAILED: failed, RECOVERED: scenario.time_until("alive", time.monotonic(), near, far)}


#: The fault and the value of `--timings` for each case.
CASES: dict[str, tuple[Callable[[Scenario], Figures], str]] = {
    fault.__name__.replace("_", "-"): (fault, "lan")
    for fault in (short_hang, slow, slower, loss, one_pair, no_input, no_output, split, kill, down, hang)
} | {f"kill-{timings}": (kill, timings) for timings in ("wan", "local")}
#: These cases are so short that the start of another cluster would distort them.
_ALONE = ("down", "kill-local")


def measure(lab: Lab, cases: Sequence[str]) -> None:
    """Run each case several times, each time on a new cluster."""
    if os.geteuid() != 0:
        raise Unavailable("network namespaces need root: run this with sudo")
    need("ip", "nft", "iptables")
    _run_cases(lab, [case for case in cases if case not in _ALONE], report.CLUSTERS)
    _run_cases(lab, [case for case in cases if case in _ALONE], 1)


def _run_cases(lab: Lab, cases: Sequence[str], clusters: int) -> None:
    """Measure the cases with this many clusters at a time. A case is not recorded if one of its runs fails."""

    def run(case: str) -> Figures:
        lab.say(case)
        fault, timings = CASES[case]
        with contextlib.ExitStack() as stack:
            return fault(Scenario(stack, timings, report.window(lab.settings)))

    pool = ThreadPoolExecutor(clusters)
    try:
        runs = {case: [pool.submit(run, case) for _ in range(report.runs(lab.settings))] for case in cases}
        for case, futures in runs.items():
            try:
                samples = [future.result() for future in futures]
            except (Unavailable, AssertionError) as error:
                lab.skip(report.CASE, [case], "all", " ".join(str(error).split())[:300])
                continue
            for name in samples[0]:
                lab.results.put(report.CASE, case, name, [sample[name] for sample in samples])
    finally:
        pool.shutdown(cancel_futures=True)


PAGE = page.Page(report.NAME, list(CASES), measure, report.files)

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
