"""`make bench WHAT=fleet`: measures what ordinary events cost a cluster of 40 switches.

It writes a section of docs/results/performance.md.
It uses the tests' hosts, which are network namespaces.
`synthetic.py` has the cases with more hosts than one machine can run.

For a shorter run, add `BENCH_ARGS="--hosts 8"`.

The bridge counts the packets of all hosts of an unencrypted cluster, until a few seconds after the last attempt. The
attempts are spread evenly over some seconds, or take longer if the refusals are too slow for that.

Each lookup of `instances.NAME` is one getaddrinfo() for both address families.

A long answer for `instances.NAME` does not fit into a datagram, so the client asks again over TCP. All answers come
from the relay's cache, and most of the difference between few and many instances is the cost of that connection.

About half of an idle secure member's bytes are the probe that it sends through one tunnel every second. The probe fills
a packet of the smallest MTU that a tunnel must carry, so that it also notices a path that passes only tiny packets.
"""

import os
import subprocess
import sys
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from support.hosts import Host, Hosts
from support.modes import Person

from ..approaches.testbed import as_unavailable
from ..harness import cpu, page, switch
from ..harness.lab import Lab, need
from ..harness.paths import PROGRAMS
from ..harness.procs import Unavailable, until
from ..report import fleet as report
from . import synthetic
from .synthetic import Command

_NAME = "shop"
_PROGRAM = sys.executable, "-IS", str(PROGRAMS / "fleet.py")
#: Seconds after which gossip has stopped repeating an update, even one that is published late.
_SETTLING_TIME = 5.0
_TIMEOUT = 300.0

#: The samples of a case, each with the name of its row.
Samples = Generator[tuple[str, float]]


class Traffic(NamedTuple):
    """What all hosts together have sent, and the seconds that this took."""

    octets: int
    packets: int
    seconds: float


def _traffic_during(hosts: Hosts, action: Callable[[], object]) -> Traffic:
    started_at = time.monotonic()
    octets_before, packets_before = hosts.sent()
    action()
    octets, packets = hosts.sent()
    return Traffic(octets - octets_before, packets - packets_before, time.monotonic() - started_at)


@contextmanager
def _cluster(count: int, command: Command, *options: str) -> Iterator[Hosts]:
    """Run a cluster whose first host has these options of `up`. One host joins at a time for each core."""
    with closing(Hosts(count, command)) as hosts:
        first, *others = hosts
        pool = ThreadPoolExecutor(len(os.sched_getaffinity(0)))
        try:
            pool.submit(first.up, "--node-interface", "eth0", *options).result()
            token = first.token()
            list(pool.map(lambda host: host.up("--join", token), others))
        finally:
            pool.shutdown(cancel_futures=True)  # Ctrl-C waits here, because a starting switch cannot be stopped
        hosts.await_members()
        yield hosts


def _start_client(host: Host, *arguments: object) -> Callable[[], None]:
    """Start a client, and return the function that makes it work, so that its start and end are not measured."""
    program = host.run([*_PROGRAM, *map(str, arguments)], name=_NAME, stdin=subprocess.PIPE)

    def work() -> None:
        program.stdin.write(b"\n")
        program.stdin.flush()
        program.wait_output("done", _TIMEOUT)

    program.wait_output("ready")
    return work


def _lookup_costs(lab: Lab, host: Host, instances: int) -> Iterator[float]:
    """Yield the relay's milliseconds of processor time for one lookup, once for each round."""
    relay = host.role("relay")
    for _ in range(lab.settings.rounds):
        work = _start_client(host, "lookups", report.LOOKUPS, f"instances.{_NAME}", instances)
        before = cpu.process_times(relay).running
        work()
        yield 1000 * (cpu.process_times(relay).running - before) / report.LOOKUPS


def _packet_costs(lab: Lab, hosts: Hosts) -> Samples:
    """Measure the packets that refusals and unnamed programs on the first host cause, above the idle traffic."""
    first = hosts[0]
    clients = {row: _start_client(first, row, report.ATTEMPTS, report.ATTEMPT_SECONDS) for row in report.REFUSALS}
    time.sleep(_SETTLING_TIME)
    idle = _traffic_during(hosts, lambda: time.sleep(lab.settings.idle_s))
    idle_rate = idle.packets / idle.seconds
    yield report.IDLE, idle_rate

    def packets_of(action: Callable[[], None]) -> float:
        traffic = _traffic_during(hosts, lambda: (action(), time.sleep(_SETTLING_TIME)))
        if len(first.members("alive")) + len(first.members("suspect")) < len(hosts):
            raise Unavailable("a host was declared failed, because the machine is overloaded: try fewer --hosts")
        return traffic.packets - idle_rate * traffic.seconds

    def run_unnamed() -> None:
        for _ in range(report.RUNS):
            first.check(["true"], status=0)

    yield report.UNNAMED, packets_of(run_unnamed) / report.RUNS
    for row, work in clients.items():
        yield row, packets_of(work)


def application(lab: Lab, command: Command) -> Samples:
    """Start one name on a quarter of the hosts and then on all, and measure its lookups and packets."""
    with _cluster(lab.settings.hosts, command) as hosts:
        running = 0
        for row, count in report.instance_counts(lab.settings).items():
            for host in list(hosts)[running:count]:
                host.run([*_PROGRAM, "serve"], name=_NAME)
                running += 1
                hosts[0].wait_service(_NAME, count=running)
            yield from ((row, cost) for cost in _lookup_costs(lab, hosts[0], count))
        yield from _packet_costs(lab, hosts)


def has_all_tunnels(host: Host) -> bool:
    return all(row["own"] or (row.get("tunnel") or {}).get("state") == "up" for row in host.members())


def secure(lab: Lab, command: Command) -> Samples:
    """Measure what a member of an idle secure cluster sends, once all tunnels are up."""
    need("nft")
    with _cluster(lab.settings.hosts, command, "--secure") as hosts:
        for host in hosts:
            until(partial(has_all_tunnels, host), "all tunnels", _TIMEOUT, 1)
        time.sleep(_SETTLING_TIME)
        idle = _traffic_during(hosts, lambda: time.sleep(report.secure_window(lab.settings)))
        yield report.SECURE, idle.octets / idle.seconds / len(hosts) / 1000


def one_name(lab: Lab, command: Command) -> Samples:
    yield report.ONE_NAME, synthetic.one_name_seconds(command, report.name_hosts(lab.settings))


def idle_router(lab: Lab, command: Command) -> Samples:
    members = report.router_members(lab.settings)
    yield report.IDLE_ROUTER, synthetic.idle_router_percent(command, members, 2 * lab.settings.idle_s)


CASES = {case.__name__.replace("_", "-"): case for case in (application, secure, one_name, idle_router)}


def _command(_person: Person) -> Path:
    return Path(switch.command())


def measure(lab: Lab, cases: Sequence[str]) -> None:
    """Run each case on a new cluster. A case that fails keeps the rows that it has measured."""
    if os.geteuid() != 0:
        raise Unavailable("network namespaces need root: run this with sudo")
    need("ip")
    _check_neighbour_limit(lab.settings.hosts)
    for case in cases:
        lab.say(case)
        try:
            with as_unavailable(), closing(CASES[case](lab, _command)) as samples:
                for row, sample in samples:
                    lab.results.add(report.NAME, row, report.OWN, sample)
        except Unavailable as error:
            lab.skip(report.NAME, [case], report.OWN, str(error))


def _check_neighbour_limit(hosts: int) -> None:
    """Raise Unavailable if the ARP table, which all namespaces share, has no room for each pair of hosts."""
    setting = "net.ipv4.neigh.default.gc_thresh3"
    path = Path("/proc/sys", *setting.split("."))
    if path.exists() and int(path.read_text()) < hosts**2:
        raise Unavailable(f"the ARP table is too small for {hosts} hosts: run `sysctl {setting}={2 * hosts**2}`")


PAGE = page.Page(report.NAME, list(CASES), measure, report.files, has_hosts=True)

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
