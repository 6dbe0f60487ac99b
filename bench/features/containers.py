"""Compares two containers on Docker's bridge and under AppSwitch: throughput (the paper's Figure 3), requests, start.

It uses the tests' Docker engine, which runs in its own namespaces.
"""

import os
import re
import subprocess
import sys
from collections.abc import Callable, Sequence
from functools import partial
from operator import itemgetter
from typing import NamedTuple

from external.containers import dockerd
from external.containers.images import BOX
from external.containers.machine import Machine

from ..harness import page, traps
from ..harness.lab import Lab, parse_load
from ..harness.procs import Unavailable, brief
from ..harness.throughput import repeat_if_late
from ..host import web
from ..report import containers as report

_NGINX = f"""
user www; pid /tmp/pid; worker_processes {web.WORKERS}; events {{}}
http {{ access_log off; keepalive_requests 1000000; server {{ listen 80; root /www; }} }}
"""
_SERVERS = "mkdir -p /var/lib/nginx; nginx -e stderr -c /nginx.conf; iperf -s & redis-server --protected-mode no"
_CLOCKS = "cat /proc/uptime; head -1 /proc/stat"
# Docker resolves containers' names only on a network that a user has created.
_NETWORK = "bench"
# Without TIME_WAIT, closed connections do not use up the ports and slow the later rounds.
_OPTIONS = f"-d --network {_NETWORK} --sysctl net.ipv4.tcp_max_tw_buckets=0"


class Sample(NamedTuple):
    """A measured value, the CPU time that it cost, and the number of requests, writes or starts behind it."""

    value: float
    cpu: float
    operations: float


class Pair:
    """A server container, and a client container that calls it by name. `run` is their `docker run` command."""

    def __init__(self, lab: Lab, machine: Machine, run: str, name: str) -> None:
        self._settings, self._machine, self._run = lab.settings, machine, run
        (machine.folder / "nginx.conf").write_text(_NGINX)
        machine.sh(f"{run} {_OPTIONS} --name {name} -v ~/nginx.conf:/nginx.conf {BOX} sh -c '{_SERVERS}'")
        self._client = machine.sh(f"{run} {_OPTIONS} -v {lab.lookup[0]}:/bin/lookup:ro {BOX}")
        self._server = name
        machine.until(f"docker exec {self._client} redis-cli -h {self._server} config set save ''")

    def _timed(self, command: str, *, inside: bool = True) -> tuple[str, float, float]:
        """Run a command. Return its output, its duration, and the whole machine's CPU seconds during it."""
        script = f"{_CLOCKS}; {command}; {_CLOCKS}"
        code, output = self._machine.attempt(f"docker exec {self._client} sh -ec '{script}'" if inside else script)
        if code:
            raise Unavailable(brief(output))
        started_at, before, *lines, ended_at, after = output.splitlines()
        return (
            "\n".join(lines),
            float(ended_at.split()[0]) - float(started_at.split()[0]),
            _busy_seconds(after) - _busy_seconds(before),
        )

    def throughput(self, cell: str) -> Sample:
        """Return the throughput in Gbit/s, and the CPU nanoseconds per KiB."""
        seconds = self._settings.stream_s
        command = f"iperf -c {self._server} -l {report.SIZES[cell]} -t {seconds:.2f} -y C"
        output, _, busy = repeat_if_late(partial(self._timed, command), seconds, itemgetter(0))
        count, rate = _parse_numbers(r"^(?:[^,]*,){7}([1-9]\d*),(\d+)", output)
        return Sample(rate / 1e9, 1e9 * busy / (count / 1024), count / report.SIZES[cell])

    def requests(self, cell: str) -> Sample:
        """Return thousands of requests per second, and the CPU microseconds per request."""
        seconds = round(self._settings.requests_s)
        if cell in (report.REDIS, report.REDIS_BY_NAME):
            factor, options = (100, "") if cell == report.REDIS else (3, f"-k 0 -c {web.CONNECTIONS}")
            count = factor * self._settings.transactions * seconds
            output, _, busy = self._timed(f"redis-benchmark -h {self._server} -t get -n {count} {options} --csv")
            [rate] = _parse_numbers(r'"GET","([\d.]+)', output)
        elif cell == report.LOOKUP:
            output, _, busy = self._timed(f"lookup {self._server} {seconds}")
            count, rate = parse_load(output)
        else:
            header = '-H "Connection: close"' if cell == report.NGINX_NEW else ""
            load = f"-t{web.THREADS} -c{web.CONNECTIONS} -d{seconds}"
            output, _, busy = self._timed(f"wrk {load} {header} http://{self._server}:80/")
            count, rate = web.parse_load(output)
        return Sample(rate / 1e3, 1e6 * busy / count, count)

    def start(self, _cell: str) -> Sample:
        """Return the elapsed and the CPU milliseconds per container start."""
        count = self._settings.starts // 5
        _, seconds, busy = self._timed("; ".join([f"{self._run} --rm {BOX} true"] * count), inside=False)
        return Sample(1e3 * seconds / count, 1e3 * busy / count, count)


def _busy_seconds(line: str) -> float:
    user, nice, system, _, _, interrupts, soft = map(int, line.split()[1:8])  # proc_stat(5)
    return (user + nice + system + interrupts + soft) / os.sysconf("SC_CLK_TCK")


def _parse_numbers(pattern: str, output: str) -> list[float]:
    match = re.search(pattern, output, re.MULTILINE)
    if match is None:
        raise Unavailable(f"errors, or no figure: {brief(output)}")
    return [float(text) for text in match.groups()]


_CASES: dict[str, tuple[Sequence[str], Callable[[Pair, str], Sample]]] = {
    report.THROUGHPUT: (list(report.SIZES), Pair.throughput),
    report.REQUESTS: (report.SERVERS, Pair.requests),
    report.NAMES: (report.BY_NAME, Pair.requests),
    report.START: ([report.TRUE], Pair.start),
}


def _record(lab: Lab, case: str, cell: str, variant: str, samples: list[Sample]) -> None:
    lab.results.put(case, cell, variant, [sample.value for sample in samples])
    lab.results.put(case + report.CPU, cell, variant, [sample.cpu for sample in samples])


def _with_traps(lab: Lab, machine: Machine, case: str, measure_cell: Callable[[str], Sample], cell: str) -> Sample:
    """Measure a cell, and record the switch's counts for each request."""
    before = machine.ask("status")["counters"]
    sample = measure_cell(cell)
    traps.record(lab.results, case, cell, before, machine.ask("status")["counters"], sample.operations)
    return sample


def measure(lab: Lab, cases: Sequence[str]) -> None:
    if os.geteuid() != 0:
        raise Unavailable("Docker needs root: run this with sudo")
    try:
        with Machine() as machine:
            machine.up()
            dockerd.set_up(machine)
            machine.sh(f"docker network create {_NETWORK}")
            pairs = {
                report.BRIDGE: Pair(lab, machine, dockerd.PLAIN, "plain"),
                report.APPSWITCH: Pair(lab, machine, dockerd.RUN, "server"),
            }
            for case in cases:
                cells, measure_cell = _CASES[case]
                variants = {name: partial(measure_cell, pair) for name, pair in pairs.items()}
                variants[report.APPSWITCH] = partial(_with_traps, lab, machine, case, variants[report.APPSWITCH])
                lab.alternate(case, cells, dict(variants), partial(_record, lab, case))
    except (AssertionError, subprocess.TimeoutExpired) as error:
        raise Unavailable(f"the engine failed: {error}") from None


PAGE = page.Page(report.NAME, list(_CASES), measure, report.files, details=report.counts)

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
