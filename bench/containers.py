"""Two containers on Docker's bridge, and under AppSwitch: the paper's Figure 3, two servers, and the start.

The engine is that of the tests, in namespaces of its own: tests/ must be on the path.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Callable, Sequence
from functools import partial

from external.containers import dockerd
from external.containers.images import BOX
from external.containers.machine import Machine

from . import page
from .lab import Lab
from .procs import Unavailable, brief
from .report import containers as report

_NGINX = """
user www; pid /tmp/pid; events {}
http { access_log off; keepalive_requests 1000000; server { listen 80; root /www; } }
"""
_SERVERS = "mkdir -p /var/lib/nginx; nginx -e stderr -c /nginx.conf; iperf -s & redis-server --protected-mode no"
_CLOCKS = "cat /proc/uptime; head -1 /proc/stat"

Sample = tuple[float, float]
"""A figure, and the processor time that goes with it."""


class Pair:
    """A container with the servers and one for the clients; `run` starts such."""

    def __init__(self, lab: Lab, machine: Machine, run: str, name: str) -> None:
        self._settings, self._machine, self._run = lab.settings, machine, run
        (machine.folder / "nginx.conf").write_text(_NGINX)
        machine.sh(f"{run} -d --name {name} -v ~/nginx.conf:/nginx.conf {BOX} sh -c '{_SERVERS}'")
        self._client = machine.sh(f"{run} -d {BOX}")
        self._server = name if run == dockerd.RUN else dockerd.address(machine, name)
        machine.until(f"docker exec {self._client} redis-cli -h {self._server} config set save ''")

    def _timed(self, command: str, *, inside: bool = True) -> tuple[str, float, float]:
        """What it says, its seconds, and the processor seconds of the whole machine meanwhile."""
        script = f"{_CLOCKS}; {command}; {_CLOCKS}"
        code, said = self._machine.attempt(f"docker exec {self._client} sh -ec '{script}'" if inside else script)
        if code:
            raise Unavailable(brief(said))
        began, before, *lines, ended, after = said.splitlines()
        return "\n".join(lines), float(ended.split()[0]) - float(began.split()[0]), _busy(after) - _busy(before)

    def throughput(self, cell: str) -> Sample:
        """Gbit/s, and nanoseconds for a KiB."""
        seconds = 3 * self._settings.transfer_s
        said, _, busy = self._timed(f"iperf -c {self._server} -l {report.SIZES[cell]} -t {seconds:.2f} -y C")
        count, rate = _numbers(r"^(?:[^,]*,){7}([1-9]\d*),(\d+)", said)
        return rate / 1e9, 1e9 * busy / (count / 1024)

    def requests(self, cell: str) -> Sample:
        """Thousands a second, and microseconds for one."""
        if cell == report.REDIS:
            count = 100.0 * self._settings.transactions
            said, _, busy = self._timed(f"redis-benchmark -h {self._server} -t get -n {count:.0f} --csv")
            [rate] = _numbers(r'"GET","([\d.]+)', said)
        else:
            header = '-H "Connection: close"' if cell == report.NGINX_NEW else ""
            said, _, busy = self._timed(
                f"wrk -t1 -c16 -d{self._settings.requests_s:.0f} {header} http://{self._server}:80/"
            )
            count, rate = _numbers(r"([1-9]\d*) requests in.*\nRequests/sec: +([\d.]+)", said)
        return rate / 1e3, 1e6 * busy / count

    def start(self, _cell: str) -> Sample:
        """Milliseconds, of the clock and of the processors."""
        count = self._settings.starts // 5
        _, seconds, busy = self._timed("; ".join([f"{self._run} --rm {BOX} true"] * count), inside=False)
        return 1e3 * seconds / count, 1e3 * busy / count


def _busy(line: str) -> float:
    user, nice, system, _, _, interrupts, soft = map(int, line.split()[1:8])  # proc_stat(5)
    return (user + nice + system + interrupts + soft) / os.sysconf("SC_CLK_TCK")


def _numbers(pattern: str, said: str) -> list[float]:
    found = re.search(pattern, said, re.MULTILINE)
    if found is None:
        raise Unavailable(f"errors, or no figure: {brief(said)}")
    return [float(text) for text in found.groups()]


_CASES: dict[str, tuple[Sequence[str], Callable[[Pair, str], Sample]]] = {
    report.THROUGHPUT: (list(report.SIZES), Pair.throughput),
    report.REQUESTS: (report.SERVERS, Pair.requests),
    report.START: ([report.TRUE], Pair.start),
}


def _keep(lab: Lab, case: str, cell: str, variant: str, samples: list[Sample]) -> None:
    lab.results.put(case, cell, variant, [figure for figure, _ in samples])
    lab.results.put(case + report.CPU, cell, variant, [time for _, time in samples])


def measure(lab: Lab, cases: Sequence[str]) -> None:
    if os.geteuid() != 0:
        raise Unavailable("Docker needs root: run this with sudo")
    try:
        with Machine() as machine:
            machine.up()
            dockerd.set_up(machine)
            pairs = {
                report.BRIDGE: Pair(lab, machine, dockerd.PLAIN, "plain"),
                report.APPSWITCH: Pair(lab, machine, dockerd.RUN, "server"),
            }
            for case in cases:
                cells, one = _CASES[case]
                variants = {name: partial(one, pair) for name, pair in pairs.items()}
                lab.alternate(case, cells, dict(variants), partial(_keep, lab, case))
    except (AssertionError, subprocess.TimeoutExpired) as error:
        raise Unavailable(f"the engine failed: {error}") from None


if __name__ == "__main__":
    sys.exit(page.main(page.Page(report.NAME, list(_CASES), measure, report.files)))
