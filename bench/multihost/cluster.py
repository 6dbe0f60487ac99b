"""Benchmarks a cluster of five hosts for docs/results/performance.md: `make bench WHAT=cluster`.

harness/page.py has the options. The hosts are network namespaces on a bridge (tests/support/hosts.py). This needs root
and a C compiler. Native TCP is measured between the same two namespaces, alternating with AppSwitch.
"""

import os
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from appswitch.model.address import pack
from appswitch.table.store import Table
from support.hosts import Host, Hosts
from support.modes import MYSELF
from support.program import Program
from system.service.acting import SOURCES, Actor, start_actor

from ..harness import page
from ..harness.lab import Lab, need
from ..harness.paths import PERFORMANCE
from ..harness.procs import Unavailable, until
from ..harness.record import Run
from ..harness.stats import quantile
from ..harness.switch import command
from ..harness.throughput import parse_csv, repeat_if_late
from ..host import stores, web
from ..host.transactions import parse as parse_transactions
from ..report import cluster as report
from . import delay

HOSTS = 5
NATIVE, APPSWITCH = "native", Lab.APPSWITCH
PAIRS = {NATIVE: (0, 1), Lab.NO_CORE: (2, 3), APPSWITCH: (0, 1)}
"""The indexes of each variant's client host and server host."""
PINNED, UNPINNED = "one core", "unpinned"
PLACEMENTS: dict[str, int | None] = {PINNED: 0, UNPINNED: None}
ROLES = {"blocking": 7000, "polling": 7001, "echo": 7002, "iperf": 5001}
"""The port of each kind of server."""
SIZES = {"128 KiB": 128 << 10}
_POLL_INTERVAL = 0.0003
"""Seconds between polls of the hosts' service tables."""
_TIMEOUT = 60.0


@dataclass
class Cluster:
    """Five hosts that form a cluster, and a read-only handle on the service table of each."""

    lab: Lab
    hosts: Hosts
    tables: list[Table] = field(default_factory=list)

    def up(self) -> None:
        """Start the first host's switch, then the others with its token."""
        first, *others = self.hosts
        first.up("--node-interface", "eth0")
        token = first.cli("token").strip()
        env = {self.hosts[index]: {"APPSWITCH_WITHOUT": "core"} for index in PAIRS[Lab.NO_CORE]}
        self.hosts.at_once(lambda host: host.up("--join", token, env=env.get(host)), others)
        for host in self.hosts:
            until(lambda host=host: len(host.members("alive")) >= HOSTS, "a joined cluster", _TIMEOUT, 0.1)  # type: ignore[misc]
        self.tables = [Table(f"{host.run_dir}/table", readonly=True) for host in self.hosts]

    def await_service(self, vip: bytes, port: int, present: bool) -> list[int]:
        """Wait until the service appears in (or leaves) each host's table. Return the times, in monotonic ns."""
        times = [0] * HOSTS
        deadline = time.monotonic() + _TIMEOUT
        while not all(times):
            for number, table in enumerate(self.tables):
                if not times[number] and bool(table.lookup(vip, port)[0]) == present:
                    times[number] = time.monotonic_ns()
            if time.monotonic() > deadline:
                raise Unavailable(f"a row did not {'come to' if present else 'go from'} every host")
            time.sleep(_POLL_INTERVAL)
        return times

    def close(self) -> None:
        for table in self.tables:
            table.close()
        self.hosts.close()


def propagation(cluster: Cluster, samples: int) -> None:
    """Measure how long a new listener, a closed listener and a killed program take to reach all five tables."""
    put = cluster.lab.results.put
    slow_samples = max(1, samples // 5)  # for the slow measurements
    first = cluster.hosts[0]
    vip = pack("10.99.0.1")
    actor = _start_actor(cluster, first, "10.99.0.1")
    actor("found = {}")
    for name, act, present, count in (
        ("new listener", "found[{0}] = listen({0})", True, samples),
        ("closed listener", "found.pop({0}).close()", False, slow_samples),
    ):
        timings = []
        for port in range(1000, 1000 + count):
            started_at = actor(f"began = time.monotonic_ns(); {act.format(port)}") or actor("began")
            timings.append((max(cluster.await_service(vip, port, present)) - started_at) / 1e6)
        put("propagation", name, APPSWITCH, timings)
    actor.close()
    timings = []
    for start in range(0, slow_samples, 10):
        killed = [_start_actor(cluster, first, "10.99.0.2") for _ in range(min(10, slow_samples - start))]
        for port, victim in enumerate(killed, 2000 + start):
            victim(f"l = listen({port})")
            cluster.await_service(pack("10.99.0.2"), port, True)
        for port, victim in enumerate(killed, 2000 + start):
            started_at = time.monotonic_ns()
            victim.program.process.kill()
            timings.append((max(cluster.await_service(pack("10.99.0.2"), port, False)) - started_at) / 1e6)
            victim.close()
    put("propagation", "killed program", APPSWITCH, timings)


def _start_actor(cluster: Cluster, host: Host, ip: str) -> Actor:
    return start_actor(host, SOURCES, sys.executable, ip=ip)


@dataclass
class Pair:
    """The client host and server host of a variant. Their processes are pinned to `cpu`, unless it is None."""

    cluster: Cluster
    variant: str
    cpu: int | None = None

    def __post_init__(self) -> None:
        self.client, self.server = (self.cluster.hosts[index] for index in PAIRS[self.variant])
        self.name = self.server.address if self.variant == NATIVE else f"peer-{self.server.number}"
        for host in (self.client, self.server):
            for pid in host.processes():
                os.sched_setaffinity(pid, range(os.cpu_count() or 1) if self.cpu is None else {self.cpu})

    def _start(self, host: Host, argv: Sequence[str], name: str | None = None) -> Program:
        args = list(argv) if self.cpu is None else ["taskset", "-c", str(self.cpu), *argv]
        return host.start(args, "native", MYSELF) if self.variant == NATIVE else host.run(args, name=name)

    def serve(self, stack: ExitStack, argv: Sequence[str], port: int) -> None:
        """Start a server, and wait until the client can reach it."""
        stack.callback(self._start(self.server, argv, self.name).stop)
        if self.variant == NATIVE:
            _await_native(self.server, port)
        else:
            for host in (self.server, self.client):
                host.wait_service(self.name, port)

    def start_client(self, argv: Sequence[str]) -> Program:
        """Start a client. `{}` in its arguments is replaced by the server's name or address."""
        return self._start(self.client, [arg.format(self.name) for arg in argv])

    def run(self, argv: Sequence[str]) -> str:
        return _await_output(self.start_client(argv))

    def add(self, case: str, cell: str, value: float) -> None:
        self.cluster.lab.results.add(case, cell, self.variant, value)


def _await_output(program: Program) -> str:
    if program.wait(_TIMEOUT):
        raise Unavailable(f"{program}")
    return program.output()


def _await_native(host: Host, port: int) -> None:
    def listening() -> bool:
        lines = host.namespace.do("ss", "-Hltn", f"sport = :{port}").splitlines()
        return bool(lines)

    until(listening, "a native server")


def between_two(cluster: Cluster) -> None:
    """Measure new connections, exchanges and throughput between two hosts, alternating with native TCP."""
    lab = cluster.lab
    count = lab.settings.transactions
    for placement, cpu in PLACEMENTS.items():
        pairs = [Pair(cluster, variant, cpu) for variant in PAIRS]
        with ExitStack() as stack:
            for role, port in ROLES.items():
                argv = [*lab.transact, "server", "0.0.0.0", str(port), role]
                for pair in pairs:
                    pair.serve(stack, ["iperf", "-s", "-p", str(port), "-y", "C"] if role == "iperf" else argv, port)
            for number in range(lab.settings.rounds):
                lab.say(f"between two hosts, {placement}: round {number + 1} of {lab.settings.rounds}")
                for pair in pairs:
                    _measure_round(pair, placement, count)


def _measure_round(pair: Pair, placement: str, count: int) -> None:
    lab, counts = pair.cluster.lab, [str(count // 10), str(count)]

    def add(case: str, cell: str, value: float) -> None:
        pair.add(case, f"{cell}, {placement}", value)

    for role in ("blocking", "polling"):
        timings = parse_transactions(pair.run([*lab.transact, "client", "{}", str(ROLES[role]), *counts]))
        add("transaction", f"{role} server", timings.median)
    lines = pair.run([*lab.transact, "exchange", "{}", str(ROLES["echo"]), *counts]).split()
    add("exchange", "1 byte each way", quantile([int(line) / 1000 for line in lines], 0.5))
    for size, length in SIZES.items():
        seconds = f"{lab.settings.stream_s:g}"
        argv = ["iperf", "-c", "{}", "-p", str(ROLES["iperf"]), "-l", str(length), "-t", seconds, "-y", "C"]
        output = repeat_if_late(partial(pair.run, argv), lab.settings.stream_s)
        add("throughput", size, parse_csv(output.splitlines()[0]))


def busy(cluster: Cluster) -> None:
    """Measure the rate of new connections while persistent connections keep all cores busy."""
    need("nginx", "wrk")
    lab, pairs = cluster.lab, [Pair(cluster, variant) for variant in PAIRS]
    wrk = ["wrk", "-t1", "-c8", f"-d{max(1, round(3 * lab.settings.requests_s))}s", "--timeout", "5s", "http://{}/"]
    with ExitStack() as stack:
        for pair in pairs:
            pair.serve(stack, web.nginx(lab, pair.name, "80"), 80)
            pair.serve(stack, stores.redis(lab)("0.0.0.0", stores.REDIS_PORT), stores.REDIS_PORT)
        for pair in pairs * lab.settings.rounds:
            with ExitStack() as clients:
                clients.callback(
                    pair.start_client(["redis-benchmark", "-h", "{}", "-t", "set", "-c", "4", "-n", "9999999"]).stop
                )
                new = [*wrk, "-H", "Connection: close"]
                loads = {report.KEPT: pair.start_client(wrk), report.NEW: pair.start_client(new)}
                for cell, program in loads.items():
                    pair.add("busy", cell, web.parse(_await_output(program)))


def delayed_link(cluster: Cluster) -> None:
    """Measure new connections between two extra hosts that are joined only by a link with latency."""
    with closing(Hosts(2, lambda person: Path(command()), networks=0)) as hosts:
        delay.run(cluster.lab, hosts)


def idle(cluster: Cluster, seconds: float) -> None:
    """Measure what an idle cluster costs each host in CPU time and in bytes sent."""
    hosts = list(cluster.hosts)
    pids = [host.processes() for host in hosts]
    time.sleep(5.0)  # let the activity of earlier cases settle
    before = [(_cpu_ms(host_pids), _wire_bytes(host)) for host, host_pids in zip(hosts, pids, strict=True)]
    time.sleep(seconds)
    after = [(_cpu_ms(host_pids), _wire_bytes(host)) for host, host_pids in zip(hosts, pids, strict=True)]
    put = cluster.lab.results.put
    put("idle", "CPU", APPSWITCH, [(b[0] - a[0]) / seconds for a, b in zip(before, after, strict=True)])
    put("idle", "sent", APPSWITCH, [(b[1] - a[1]) / seconds for a, b in zip(before, after, strict=True)])


def _cpu_ms(pids: Sequence[int]) -> float:
    """Return the total user and system time of these processes in ms (proc_pid_stat(5), fields 14 and 15)."""
    ticks = 0
    for pid in pids:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        ticks += int(fields[11]) + int(fields[12])
    return 1000 * ticks / os.sysconf("SC_CLK_TCK")


def _wire_bytes(host: Host) -> int:
    """Return the bytes that a host has sent, including link-layer headers."""
    lines = host.namespace.do("cat", "/proc/thread-self/net/dev").splitlines()
    [line] = [line for line in lines if line.strip().startswith("eth0:")]
    return int(line.split()[9])


CASES: dict[str, Callable[[Cluster], None]] = {
    "propagation": lambda cluster: propagation(cluster, cluster.lab.settings.listeners),
    "between": between_two,
    "busy": busy,
    delay.CASE: delayed_link,
    "idle": lambda cluster: idle(cluster, 3 * cluster.lab.settings.idle_s),  # tables are compared every 30 s
}


def measure(lab: Lab, cases: Sequence[str]) -> None:
    """Run the cases in order, on the same hosts."""
    if os.geteuid() != 0:
        raise Unavailable("the hosts of a cluster are namespaces on a bridge: run it as root")
    cluster = Cluster(lab, Hosts(HOSTS, lambda person: Path(command())))
    try:
        cluster.up()
        for case in cases:
            lab.say(f"{case} …")
            try:
                CASES[case](cluster)
            except (Unavailable, AssertionError) as error:
                lab.results.put(case, "all", APPSWITCH, reason=str(error))
    finally:
        cluster.close()


def write(run: Run) -> dict[str, str]:
    return {PERFORMANCE: report.markdown(run)}


PAGE = page.Page("cluster-benchmarks", list(CASES), measure, write)

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
