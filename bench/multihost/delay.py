"""Measures new connections between two hosts over a link with latency (link.c), under AppSwitch and natively.

Over a plain veth pair the SYN-ACK arrives within the call that sends the SYN, so a switch never has to wait for it.

The blocking client connects, exchanges a byte and closes, and its rate follows from its median time. The non-blocking
one is wrk, with nginx. All instances are on the other host, and natively there is always one.
"""

import json
import subprocess
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from ..harness import cpu
from ..harness.lab import Lab, need
from ..harness.procs import Unavailable, brief, until
from ..host import transactions, web

if TYPE_CHECKING:
    from support.hosts import Host, Hosts
    from support.program import Program

CASE = "delay"
WORKER_TIME, LINK_LOAD = f"{CASE} worker time", f"{CASE} link load"
NATIVE, APPSWITCH = "native", Lab.APPSWITCH
BLOCKING, NON_BLOCKING = "blocking", "non-blocking"
PORTS = {BLOCKING: 7000, NON_BLOCKING: 80}
INSTANCES = (1, 3)
CELLS = {f"{kind}, {count} instance{'s' * (count > 1)}": (kind, count) for kind in PORTS for count in INSTANCES}
DEVICE = "delay0"
ONE_WAY_US = 250
CONNECTIONS = 4
"""wrk uses few connections, because the link's process also runs TCP's receive path and must not saturate."""
TIMEOUT_S = 60.0


@dataclass(frozen=True)
class Sample:
    """The result of one client run."""

    rate: float
    """Connections per second."""
    worker_us: float
    """The CPU time of both hosts' workers, per connection."""
    link_load: float
    """The share of the time in which the link's process ran or waited for a core."""


def run(lab: Lab, hosts: Hosts) -> None:
    """Run the case on two hosts that have neither a network nor a running switch yet."""
    need("nginx", "wrk")
    client, server = hosts
    link = start_link(lab, hosts)
    client.up("--node-interface", DEVICE)
    server.up("--node-interface", DEVICE, "--join", client.token())
    hosts.await_members()

    def record(cell: str, variant: str, samples: list[Sample]) -> None:
        lab.results.put(CASE, cell, variant, [sample.rate for sample in samples])
        lab.results.put(WORKER_TIME, cell, variant, [sample.worker_us for sample in samples])
        lab.results.put(LINK_LOAD, cell, variant, [sample.link_load for sample in samples])

    with ExitStack() as stack:
        _serve(lab, stack, client, server)
        variants = {name: partial(_measure, lab, hosts, link.pid, name) for name in (NATIVE, APPSWITCH)}
        lab.alternate(CASE, list(CELLS), variants, record)


def start_link(lab: Lab, hosts: Hosts, name: str = "link") -> subprocess.Popen[bytes]:
    """Start the link's process, which ends with the run, and give both hosts an address on the link."""
    log = lab.folder / f"{name}.log"
    paths = [host.namespace.path for host in hosts]
    link = lab.procs.spawn([*lab.link, DEVICE, str(ONE_WAY_US), *paths], out=log, err=log)
    if until(log.read_text, "the start of the link").strip() != "ready":
        raise Unavailable(f"the link could not be made: {brief(log.read_text())}")
    for host in hosts:
        host.addresses.append(f"192.0.2.{host.number}")
        host.namespace.ip(f"address add {host.address}/24 dev {DEVICE}")
        host.namespace.ip(f"link set {DEVICE} up")
        host.namespace.sysctl("net/ipv4/tcp_tw_reuse", 1)
    return link


def _service_name(kind: str, count: int) -> str:
    return f"{kind}-{count}"


def start_native(host: Host, argv: Sequence[str]) -> Program:
    return host.start(argv, NATIVE, host.mode.switch_owner)


def _serve(lab: Lab, stack: ExitStack, client: Host, server: Host) -> None:
    """Start one native server of each kind, and an AppSwitch service for each cell."""

    def command(kind: str, label: str) -> list[str]:
        if kind == BLOCKING:
            return [*lab.transact, "server", "0.0.0.0", str(PORTS[kind]), "blocking"]
        return web.nginx(lab, f"delay-{label}", str(PORTS[kind]))

    for kind, port in PORTS.items():
        stack.callback(start_native(server, command(kind, NATIVE)).stop)
        until(partial(server.namespace.do, "ss", "-Hltn", f"sport = :{port}"), "a native server")
        for count in INSTANCES:
            name = _service_name(kind, count)
            for number in range(count):
                stack.callback(server.run(command(kind, f"{name}-{number}"), name=name).stop)
            for host in (server, client):
                host.wait_service(name, port, count)


def _measure(lab: Lab, hosts: Hosts, link: int, variant: str, cell: str) -> Sample:
    client, server = hosts
    kind, count = CELLS[cell]
    target = server.address if variant == NATIVE else _service_name(kind, count)
    start: Callable[[list[str]], Program] = partial(start_native, client) if variant == NATIVE else client.run
    counts = transactions.counts(lab)
    blocking = [*lab.transact, "client", target, str(PORTS[kind]), *counts]
    non_blocking = web.wrk(lab, target, keep_alive=False, connections=CONNECTIONS)

    drops, workers = _drops(hosts), worker_seconds(hosts)
    started_at, link_before = time.monotonic(), sum(cpu.process_times(link))
    program = start(blocking if kind == BLOCKING else non_blocking)
    if program.wait(TIMEOUT_S):
        raise Unavailable(f"the client failed: {brief(program.errors())}")
    link_load = (sum(cpu.process_times(link)) - link_before) / (time.monotonic() - started_at)
    spent = sum(seconds - workers.get(pid, 0.0) for pid, seconds in worker_seconds(hosts).items())
    if lost := _drops(hosts) - drops:
        raise Unavailable(f"the link lost {lost} packets")

    if kind == BLOCKING:
        rate, connections = 1e6 / transactions.parse(program.output()).median, sum(map(int, counts))
    else:
        rate, connections = web.parse(program.output()), web.parse_count(program.output())
    return Sample(rate, 1e6 * spent / connections, link_load)


def worker_seconds(hosts: Iterable[Host]) -> dict[int, float]:
    """Return each worker's CPU time so far. It is keyed by pid, because more workers may start during a run."""
    processes = [process for host in hosts for process in host.ask("status")["processes"]]
    return {row["pid"]: cpu.process_times(row["pid"]).running for row in processes if row["role"].startswith("worker")}


def _drops(hosts: Hosts) -> int:
    devices = [json.loads(host.namespace.ip(f"-json -statistics link show {DEVICE}"))[0] for host in hosts]
    return sum(device["stats64"][direction]["dropped"] for device in devices for direction in ("rx", "tx"))
