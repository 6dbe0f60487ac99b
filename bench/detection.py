"""Measures how soon a cluster of five hosts notices that one of them has died, hangs, is slow or is cut off.

`python -m bench.detection [--timings KIND] [--runs N] [CASE]…` prints the figures of docs/detection.md: the median,
minimum and maximum of all runs (inf: not within two minutes). Each run gets a new cluster. The hosts are network
namespaces on a bridge (tests/support/hosts.py), so this needs root.
"""

from __future__ import annotations

import argparse
import contextlib
import math
import os
import signal
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from appswitch.table.store import Table

from .lab import HERE
from .switch import command

sys.path.insert(0, str(HERE.parent / "tests"))

from support.delay import delaying
from support.hosts import Host, Hosts

_HOSTS, _TIMEOUT, _POLL_INTERVAL = 5, 120.0, 0.01

Figures = dict[str, float]


class Scenario:
    """A running cluster. The fault is injected into the host `last`."""

    def __init__(self, timings: str) -> None:
        self.hosts = Hosts(_HOSTS, lambda person: Path(command()))
        self.hosts.up("--timings", timings)
        *self.others, self.last = self.hosts
        self._tables = {host: Table(str(host.run_dir / "table"), readonly=True) for host in self.hosts}

    def state_seen_by(self, host: Host, other: Host) -> str:
        return next(
            (row["state"] for row in self._tables[host].members().values() if row["address"] == other.address), "-"
        )

    def time_until(
        self, label: str, state: str, since: float, observers: list[Host] | None = None, subject: Host | None = None
    ) -> Figures:
        """Return the seconds until the first and the last host of `observers` see `subject` in `state`."""
        waiting = dict.fromkeys(observers or self.others)
        first = last = math.inf
        while waiting and (now := time.monotonic() - since) <= _TIMEOUT:
            for host in [host for host in waiting if self.state_seen_by(host, subject or self.last) == state]:
                first = min(first, now)
                del waiting[host]
                last = math.inf if waiting else now
            time.sleep(_POLL_INTERVAL)
        return {f"{label}, first (s)": first, f"{label}, last (s)": last}

    def count_alarms(self, seconds: float) -> Figures:
        """Count how often any host marks another as failed or as suspect during `seconds`."""
        counts = {"failed": 0, "suspect": 0}
        before: dict[tuple[Host, Host], str] = {}
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            for host in self.hosts:
                for other in self.hosts:
                    state = self.state_seen_by(host, other)
                    if state != before.get((host, other)) and state in counts:
                        counts[state] += 1
                    before[host, other] = state
            time.sleep(5 * _POLL_INTERVAL)
        return {f"times {state} in {seconds:g} s": float(count) for state, count in counts.items()}

    def close(self) -> None:
        for table in self._tables.values():
            table.close()
        self.hosts.close()


def kill(scenario: Scenario) -> Figures:
    scenario.last.kill()
    return scenario.time_until("failed", "failed", time.monotonic())


def down(scenario: Scenario) -> Figures:
    start = time.monotonic()
    scenario.last.control("down")
    return scenario.time_until("left", "left", start)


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
        noticed = scenario.time_until("failed", "failed", time.monotonic())
    return noticed | scenario.time_until("going on: alive again", "alive", time.monotonic())


def short_hang(scenario: Scenario) -> Figures:
    """Stop the host for less time than it takes to be marked as failed."""
    with _stopped(scenario.last.processes()):
        time.sleep(2.0)
    return scenario.count_alarms(15)


def slow(scenario: Scenario) -> Figures:
    with delaying(scenario.last.namespace, 0.05, 0.15):
        return scenario.count_alarms(60)


def slower(scenario: Scenario) -> Figures:
    with delaying(scenario.last.namespace, 0.4, 0.8):
        return scenario.count_alarms(60)


def loss(scenario: Scenario) -> Figures:
    for host in scenario.hosts:
        host.namespace.drop("numgen random mod 100 < 30")
    return scenario.count_alarms(60)


def one_pair(scenario: Scenario) -> Figures:
    scenario.last.namespace.drop(f"ip saddr {scenario.others[0].address}")
    return scenario.count_alarms(60)


def deaf(scenario: Scenario) -> Figures:
    """Drop all TCP and UDP packets that the host receives."""
    scenario.last.namespace.drop("meta l4proto { tcp, udp }")
    start = time.monotonic()
    return scenario.time_until("failed", "failed", start) | _all_dead(scenario, start)


def mute(scenario: Scenario) -> Figures:
    """Drop all packets that the host sends."""
    for host in scenario.others:
        host.namespace.drop(f"ip saddr {scenario.last.address}")
    start = time.monotonic()
    return scenario.time_until("failed", "failed", start) | _all_dead(scenario, start)


def _all_dead(scenario: Scenario, start: float) -> Figures:
    """Return the seconds until the faulty host itself has marked all the others as failed."""
    times = [scenario.time_until("", "failed", start, [scenario.last], other) for other in scenario.others]
    return {"it takes the last other for dead (s)": max(*(max(figures.values()) for figures in times))}


def split(scenario: Scenario) -> Figures:
    near, far = scenario.others[:2], [*scenario.others[2:], scenario.last]
    scenario.hosts.split(near, far)
    start = time.monotonic()
    failed = [scenario.time_until("", "failed", start, near, other) for other in far]
    scenario.hosts.heal()
    start = time.monotonic()
    healed = [scenario.time_until("", "alive", start, near, other) for other in far]
    return {
        "two have lost all three (s)": max(*(max(figures.values()) for figures in failed)),
        "healed: all alive (s)": max(*(max(figures.values()) for figures in healed)),
    }


CASES: dict[str, Callable[[Scenario], Figures]] = {
    case.__name__: case for case in (kill, down, hang, short_hang, slow, slower, loss, one_pair, deaf, mute, split)
}


def measure(name: str, timings: str) -> Figures:
    """Run a case once, on a new cluster."""
    scenario = Scenario(timings)
    try:
        return CASES[name](scenario)
    finally:
        for host in scenario.hosts:
            host.namespace.pass_all()
        scenario.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--timings", default="lan")
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("cases", nargs="*", choices=[*CASES, []])
    arguments = parser.parse_args()
    for name in arguments.cases or CASES:
        runs = [measure(name, arguments.timings) for _ in range(arguments.runs)]
        for figure in runs[0]:
            values = [run[figure] for run in runs]
            median, minimum, maximum = statistics.median(values), min(values), max(values)
            print(f"{arguments.timings}, {name}, {figure}: {median:.1f} ({minimum:.1f} to {maximum:.1f})", flush=True)


if __name__ == "__main__":
    main()
