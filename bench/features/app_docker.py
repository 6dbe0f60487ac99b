"""Measures a container's published port from inside a copy, and outside: `make bench WHAT=app-docker`.

Both clients reach the same container. Outside, that is the port of the machine's loopback which the engine has chosen,
so both pass the engine's own proxy.
"""

import os
import re
import shlex
import statistics
import subprocess
import sys
from collections.abc import Callable, Sequence
from functools import partial

from external.containers import desk as desks
from external.containers.images import BOX
from support.command import command_for
from support.modes import ORDINARY

from ..harness import page
from ..harness.lab import Lab
from ..harness.paths import PERFORMANCE
from ..harness.procs import Unavailable, brief
from ..harness.record import Run
from ..report import app_docker as report

_ECHO_PORT, _STREAM_PORT = 7000, 7001
_APP_FILE = 'docker = true\n[worker]\nrun = "sleep 100000"\nready = "start"\n'


class Client:
    """Runs commands by `run`, which reach each port of the container at the number in `ports`."""

    def __init__(self, lab: Lab, program: str, run: Callable[[str], str], ports: dict[int, int]) -> None:
        self._settings, self._program, self._run, self._ports = lab.settings, program, run, ports

    def measure(self, cell: str) -> float:
        return self._request() if cell == report.REQUEST else self._stream()

    def _request(self) -> float:
        """Return the median microseconds of one byte each way on an open connection."""
        count = 10 * self._settings.transactions
        output = self._run(f"{self._program} exchange 127.0.0.1 {self._ports[_ECHO_PORT]} {count // 10} {count}")
        return statistics.median(map(int, output.split())) / 1000

    def _stream(self) -> float:
        """Return the Gbit/s of one stream to the container."""
        seconds = self._settings.stream_s
        output = self._run(f"iperf -c 127.0.0.1 -p {self._ports[_STREAM_PORT]} -t {seconds:.2f} -y C")
        if not (match := re.search(r"^(?:[^,]*,){8}([1-9]\d*)", output, re.MULTILINE)):
            raise Unavailable(f"iperf has failed: {brief(output)}")
        return int(match[1]) / 1e9


def _start(lab: Lab, desk: desks.Desk) -> dict[str, Client]:
    """Start a worktree's copy with the servers' container, and return the client of each variant."""
    if len(lab.transact) > 1:
        raise Unavailable("its client needs a C compiler: install gcc")
    program = str(desk.machine.folder / "transact")
    desk.machine.sh(f"install {lab.transact[0]} {program}")
    copy = desk.project({"app.toml": _APP_FILE}).worktree()
    copy.up()
    servers = f"iperf -s -p {_STREAM_PORT} & /transact server 0.0.0.0 {_ECHO_PORT} echo"
    options = f"-v /usr:/usr:ro -v {program}:/transact:ro -p {_ECHO_PORT}:{_ECHO_PORT} -p {_STREAM_PORT}:{_STREAM_PORT}"
    container = copy.inside(f"docker run -d {options} {BOX} sh -c {shlex.quote(servers)}")
    copy.inside(f"until_ok {program} exchange 127.0.0.1 {_ECHO_PORT} 0 1")
    own = {port: port for port in (_ECHO_PORT, _STREAM_PORT)}
    real = {port: int(copy.sh(f"docker port {container} {port}").rpartition(":")[2]) for port in own}
    return {
        report.OUTSIDE: Client(lab, program, copy.sh, real),
        report.INSIDE: Client(lab, program, copy.inside, own),
    }


def measure(lab: Lab, cases: Sequence[str]) -> None:
    if os.geteuid() != 0:
        raise Unavailable("Docker needs root: run this with sudo")
    try:
        with desks.opened(command_for(ORDINARY, lab.folder)) as desk:
            variants = {name: client.measure for name, client in _start(lab, desk).items()}
            for case in cases:
                lab.alternate(case, report.CELLS, variants, partial(lab.results.put, case))
    except (AssertionError, subprocess.TimeoutExpired) as error:
        raise Unavailable(f"the engine failed: {error}") from None


def write(run: Run) -> dict[str, str]:
    return {PERFORMANCE: report.markdown(run)}


PAGE = page.Page(report.NAME, [report.CASE], measure, write)

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
