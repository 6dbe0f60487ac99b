"""Benchmarks a table of 100,000 services: connects on one core, its size, the memory and the time to list it."""

import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from ..harness.lab import Lab
from ..harness.procs import Unavailable
from ..harness.switch import Switch, command, pss_kib
from . import transactions

CASE = "table"
COUNTS = {"10 services": 10, "100,000 services": 100_000}
CONNECT, STIRRED = "connect", "connect, table changing"
SIZE, PSS, LISTING = "table", "PSS", "services -o json"
HOST = "elsewhere"
CPU = transactions.CPU

Measure = Callable[[str], float]


def run(lab: Lab) -> None:
    """Compare two switches, whose tables hold few and many services of another host."""
    with ExitStack() as stack:
        variants: dict[str, Measure] = {}
        switches: dict[str, Switch] = {}
        for variant in COUNTS:
            lab.offer(variants, CASE, [CONNECT, STIRRED], variant, partial(_set_up, lab, variant, switches), stack)
        lab.alternate(CASE, [CONNECT, STIRRED], variants, partial(lab.results.put, CASE))
        for variant, switch in switches.items():
            _measure_or_skip(lab, variant, [PSS, LISTING], partial(_measure_size, lab, switch))


def _measure_or_skip(lab: Lab, variant: str, cells: list[str], measure: Callable[[str], None]) -> None:
    """Run one measurement. If it is unavailable, mark its cells as skipped instead of failing."""
    try:
        measure(variant)
    except Unavailable as error:
        lab.skip(CASE, cells, variant, str(error))


def _rows_command(*args: object) -> list[str]:
    return [sys.executable, "-m", "bench.host.rows", *map(str, args)]


def _table(switch: Switch) -> Path:
    return switch.run_dir / "table"


def _set_up(lab: Lab, variant: str, switches: dict[str, Switch], cleanup: ExitStack) -> Measure:
    """Start a switch with the variant's rows and a server. Return a function that times connects on one core."""
    switch = cleanup.enter_context(lab.switch(CPU))
    lab.say(f"{CASE}: {variant}")
    port = str(transactions.SERVICE_PORT)
    argv = switch.run(*lab.transact, "server", "0.0.0.0", port, "blocking", name="bench-table")
    server = lab.procs.spawn(argv, env=switch.env, cpu=CPU)
    cleanup.callback(lab.procs.stop, server)
    switch.wait_service("bench-table", server)  # before filling the table, which slows the listing
    lab.procs.run(_rows_command("fill", _table(switch), HOST, COUNTS[variant]), seconds=120.0)
    switches[variant] = switch

    def measure(cell: str) -> float:
        count = lab.settings.transactions
        client = switch.run(*lab.transact, "client", "bench-table", port, str(count // 10), str(count))
        stir: subprocess.Popen[bytes] | None = None
        if cell == STIRRED:
            stir = lab.procs.spawn(_rows_command("stir", _table(switch), 60))
        try:
            return transactions.parse(lab.procs.run(client, env=switch.env, cpu=CPU)).connect
        finally:
            if stir is not None:
                lab.procs.stop(stir)

    return measure


def _measure_size(lab: Lab, switch: Switch, variant: str) -> None:
    lab.results.put(CASE, SIZE, variant, [(_table(switch) / "data.mdb").stat().st_size / 2**20])
    lab.results.put(CASE, PSS, variant, [pss_kib(list(switch.pids())) / 1024])
    text = lab.procs.run([*_TIMED, command(), "services", "-o", "json"], seconds=60.0, env=switch.env)
    lab.results.put(CASE, LISTING, variant, [float(text)])


#: Runs a command and prints how many seconds that took.
_TIMED = [
    sys.executable,
    "-c",
    "import subprocess, sys, time; begin = time.monotonic(); "
    "subprocess.run(sys.argv[1:], stdout=subprocess.DEVNULL, check=True); print(time.monotonic() - begin)",
]
