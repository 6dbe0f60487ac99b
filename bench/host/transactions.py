"""Times transactions (connect, accept, 1 byte each way, close) over native loopback and under AppSwitch."""

import subprocess
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial

from ..harness.lab import Lab, free_port, wait_listening
from ..harness.procs import Procs, Unavailable
from ..harness.stats import quantile
from ..harness.switch import Switch

CASE = "transactions"
PINNED, UNPINNED = "one core", "unpinned"
SERVERS = ("blocking", "polling")
NATIVE, APPSWITCH = "native loopback", Lab.APPSWITCH
OVER_UNIX = " over Unix"
SERVICE_PORT = 7000
CPU = 0
UNPINNED_FACTOR = 3
"""Lengthens unpinned runs, so that 10 ms ticks resolve idle time. Runs without the compiled core are long enough."""


@dataclass(frozen=True)
class Taken:
    """One client run in µs: the medians of a transaction, and of its first two phases."""

    median: float
    connect: float
    exchange: float


def parse(text: str) -> Taken:
    """Parse the client's output, in which each line has the nanoseconds of connect, exchange and close."""
    rows = [[int(word) / 1000 for word in line.split()] for line in text.splitlines()]
    if not rows or any(len(row) != 3 for row in rows):
        raise Unavailable("the transaction client printed something unexpected")
    connect, exchange, _ = (quantile(phase, 0.5) for phase in zip(*rows, strict=True))
    return Taken(quantile([sum(row) for row in rows], 0.5), connect, exchange)


Measure = Callable[[str], Taken]


def cells_of(placement: str) -> list[str]:
    """Return the cell names of a CPU placement, such as "polling server, one core"."""
    return [f"{server} server{way}, {placement}" for way in ("", OVER_UNIX) for server in SERVERS]


def run(lab: Lab) -> None:
    """Measure each CPU placement with a new switch, so that the switch's processes are pinned in the same way."""
    for placement, cpu in ((PINNED, CPU), (UNPINNED, None)):
        cells = cells_of(placement)
        with ExitStack() as stack:
            variants: dict[str, Measure] = {}
            lab.offer(variants, CASE, cells, NATIVE, partial(_native, lab, cpu), stack)
            for name, without in lab.BOTH_WAYS.items():
                lab.offer(variants, CASE, cells, name, partial(_appswitch, lab, cpu, without), stack)
            lab.alternate(CASE, cells, variants, partial(_record, lab), reference=lab.NO_CORE)


def _record(lab: Lab, cell: str, variant: str, taken: list[Taken]) -> None:
    lab.results.put(CASE, cell, variant, [timing.median for timing in taken])


def counts(lab: Lab, factor: int = 1) -> list[str]:
    """Return the client's arguments for the numbers of warm-up and measured transactions."""
    count = factor * lab.settings.transactions
    return [str(count // 10), str(count)]


def _server(
    procs: Procs, cleanup: ExitStack, argv: Sequence[str], cpu: int | None, switch: Switch | None
) -> subprocess.Popen[bytes]:
    server = procs.spawn(argv, env=switch.env if switch else None, cpu=cpu)
    cleanup.callback(procs.stop, server)
    return server


def _native(lab: Lab, cpu: int | None, cleanup: ExitStack) -> Measure:
    repeats = counts(lab, UNPINNED_FACTOR if cpu is None else 1)
    ports: dict[str, str] = {}
    for mode in SERVERS:
        ports[mode] = str(free_port())
        server = _server(lab.procs, cleanup, [*lab.transact, "server", "127.0.0.1", ports[mode], mode], cpu, None)
        wait_listening(server.pid, int(ports[mode]))

    def measure(cell: str) -> Taken:
        argv = [*lab.transact, "client", "127.0.0.1", ports[cell.split()[0]], *repeats]
        return parse(lab.procs.run(argv, cpu=cpu))

    return measure


def _appswitch(lab: Lab, cpu: int | None, without: str, cleanup: ExitStack) -> Measure:
    switch = cleanup.enter_context(lab.switch(cpu, without))
    repeats = counts(lab, UNPINNED_FACTOR if cpu is None and not without else 1)
    ports = {mode: SERVICE_PORT + number for number, mode in enumerate(SERVERS)}
    for mode, port in ports.items():
        name = f"bench-{mode}"
        argv = switch.run(*lab.transact, "server", "0.0.0.0", str(port), mode, name=name)
        server = _server(lab.procs, cleanup, argv, cpu, switch)
        switch.wait_service(name, server)

    def measure(cell: str) -> Taken:
        mode, transport = cell.split()[0], "unix" if OVER_UNIX in cell else "auto"
        argv = switch.run(*lab.transact, "client", f"bench-{mode}", str(ports[mode]), *repeats, transport=transport)
        return parse(lab.procs.run(argv, env=switch.env, cpu=cpu))

    return measure
