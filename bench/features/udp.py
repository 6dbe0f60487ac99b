"""Measures UDP round trips and one-way rates, and writes a section of docs/results/performance.md.

Usage: `python -m bench.features.udp [--quick] [--again] [--write DIR]`.
"""

import os
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from ..harness import page
from ..harness.bridge import SERVER_ADDRESS, Bridge
from ..harness.lab import Lab
from ..harness.paths import PERFORMANCE
from ..harness.procs import Unavailable, until
from ..harness.stats import quantile
from ..harness.switch import Switch
from ..report import udp as report
from ..report.udp import (
    APPSWITCH,
    BRIDGE,
    CPU_TIME,
    EXCHANGE,
    NATIVE,
    ONE_WAY,
    PINNED,
    RELAY,
    RELAYED,
    SIZES,
    UNPINNED,
    cell,
)

ECHO, SINK = "7000", "7001"


class SocketRecords:
    """The echo and sink servers of one variant. `server` and `client` are command prefixes; clients send to `host`."""

    def __init__(self, lab: Lab, own: ExitStack, server: Sequence[str], client: Sequence[str], host: str) -> None:
        self._lab, self._client, self._host = lab, client, host
        self._log = lab.folder / f"sink-{len(list(lab.folder.iterdir()))}"
        self.cpu: int | None = None
        self.switch: Switch | None = None
        self._server, self._own = server, own

    def begin(self, listen: str = "0.0.0.0", names: tuple[str, str] | None = None) -> SocketRecords:
        """Start the echo server and the sink."""
        for kind, port in (("echo", ECHO), ("sink", SINK)):
            out = self._log if kind == "sink" else None
            self._serve(kind, [*self._lab.udp, kind, listen, port], port, out)
        return self

    def _serve(self, kind: str, argv: list[str], port: str, out: Path | None = None) -> subprocess.Popen[bytes]:
        """Start a server, and return when it has bound its port. It is stopped with the other servers."""
        env = None
        if self.switch is not None:
            argv, env = self.switch.run(*argv, name=f"bench-{kind}"), self.switch.env
        proc = self._lab.procs.spawn([*self._server, *argv], env=env, cpu=self.cpu, out=out)
        self._own.callback(self._lab.procs.stop, proc)
        if self.switch is not None:
            self.switch.wait_service(f"bench-{kind}", proc)
        else:
            until(lambda: _is_bound(proc.pid, int(port)), f"UDP port {port}")
        return proc

    def call(self, *argv: str) -> str:
        """Run a client and return its output."""
        args, env = list(argv), None
        if self.switch is not None:
            args, env = self.switch.run(*argv), self.switch.env
        return self._lab.procs.run([*self._client, *args], env=env, cpu=self.cpu, seconds=60.0)

    def _run(self, *args: str) -> str:
        return self.call(*self._lab.udp, *args)

    def _server_host(self, kind: str) -> str:
        return f"bench-{kind}" if self.switch is not None else self._host

    def ask(self, size: int) -> float:
        """Return the median round trip in µs, after a warm-up that lets the kernel take over the forwarding."""
        count = self._lab.settings.transactions
        return _median(self._run("ask", self._server_host("echo"), ECHO, str(2 * count), str(count), str(size)))

    def flood(self, size: int, seconds: float) -> float:
        """Return the datagrams per second that were received. Those that the sink cannot read in time are lost."""
        before = len(self._log.read_text().splitlines())
        self._run("flood", self._server_host("sink"), SINK, str(seconds), str(size))
        lines = until(lambda: self._log.read_text().splitlines()[before:], "the sink's count")
        count, taken = map(int, lines[0].split())
        return 1e9 * count / max(1, taken)


def _median(text: str) -> float:
    return quantile([int(line) / 1000 for line in text.splitlines()], 0.5)


def _is_bound(pid: int, port: int) -> bool:
    """Return whether the UDP port is bound in the process's network namespace (proc_net_udp, column 1)."""
    rows = Path(f"/proc/{pid}/net/udp").read_text().splitlines()[1:]
    return any(int(row.split()[1].rpartition(":")[2], 16) == port for row in rows)


def _native(lab: Lab, cpu: int | None, own: ExitStack) -> SocketRecords:
    ends = SocketRecords(lab, own, (), (), "127.0.0.1")
    ends.cpu = cpu
    return ends.begin("127.0.0.1")


def _bridge(lab: Lab, cpu: int | None, own: ExitStack) -> SocketRecords:
    bridge = Bridge(lab.procs)
    ends = SocketRecords(lab, own, bridge.server, bridge.client, SERVER_ADDRESS)
    ends.cpu = cpu
    return ends.begin()


def _appswitch(lab: Lab, cpu: int | None, own: ExitStack, without: str = "") -> SocketRecords:
    ends = SocketRecords(lab, own, (), (), "")
    ends.cpu, ends.switch = cpu, own.enter_context(lab.switch(cpu, without))
    return ends.begin()


def _relayed(lab: Lab, cpu: int | None, own: ExitStack) -> SocketRecords:
    return _appswitch(lab, cpu, own, "udp-offload")


def measure(lab: Lab, cases: Sequence[str]) -> None:
    """Run all measurements, with new servers and switches for each CPU placement."""
    seconds = lab.settings.stream_s
    for placement, cpu in ((PINNED, 0), (UNPINNED, None)):
        with ExitStack() as stack:
            variants: dict[str, SocketRecords] = {}
            for name, make in (
                (NATIVE, _native),
                (BRIDGE, _bridge),
                (RELAYED, _relayed),
                (APPSWITCH, _appswitch),
            ):
                try:
                    variants[name] = partial(make, lab, cpu)(stack)
                except Unavailable as error:
                    lab.skip(EXCHANGE, [cell(size, placement) for size in SIZES], name, str(error))
            _alternate(lab, EXCHANGE, placement, variants, SocketRecords.ask)
            _alternate(lab, ONE_WAY, placement, variants, partial(SocketRecords.flood, seconds=seconds))
            if RELAYED in variants:
                times = [_relay_time(lab, variants[RELAYED]) for _ in range(3)]
                lab.results.put(CPU_TIME, placement, RELAYED, times)


def _alternate(
    lab: Lab, case: str, placement: str, variants: dict[str, SocketRecords], do: Callable[[SocketRecords, int], float]
) -> None:
    for number in range(1, lab.settings.rounds + 1):
        lab.say(f"{case}, {placement}: round {number} of {lab.settings.rounds}")
        for size in SIZES:
            for name, ends in variants.items():
                lab.results.add(case, cell(size, placement), name, do(ends, size))


def _relay_time(lab: Lab, ends: SocketRecords) -> float:
    """Return the relay's CPU time in µs per forwarded datagram, in round trips of 100 bytes."""
    assert ends.switch is not None
    [relay] = [pid for pid, role in ends.switch.pids().items() if role == RELAY]
    before, carried = _ticks(relay), _relayed_count(ends.switch)
    for _ in range(5):
        ends.ask(SIZES[0])
    ticks, count = _ticks(relay) - before, _relayed_count(ends.switch) - carried
    return 1e6 * ticks / os.sysconf("SC_CLK_TCK") / max(1, count)


def _relayed_count(switch: Switch) -> int:
    return int(switch.status()["counters"]["datagrams"])


def _ticks(pid: int) -> int:
    """Return a process's user and system time in ticks (proc_pid_stat(5), fields 14 and 15)."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return int(fields[11]) + int(fields[12])


NAME = "udp-benchmarks"
PAGE = page.Page(NAME, ["all"], measure, lambda run: {PERFORMANCE: report.markdown(run)})

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
