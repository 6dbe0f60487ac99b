"""Benchmarks a table of 100,000 services: lookups, connects, listen() during a bulk write, size and memory."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from ..harness.lab import Lab
from ..harness.procs import Unavailable
from ..harness.stats import quantile
from ..harness.switch import Switch, command, pss_kib
from . import transactions

CASE = "table"
COUNTS = {"10 services": 10, "100,000 services": 100_000}
FEW, MANY = COUNTS
LOOK, LOOK_P99, NAME, NAME_P99 = "look-up", "look-up, p99", "name", "name, p99"
CONNECT, STIRRED = "connect", "connect, table changing"
LISTEN, LISTEN_MOST = "listen", "listen, longest"
IDLE, BULK = "alone", "beside a bulk write"
SIZE, PSS, LISTING = "table", "PSS", "services -o json"
HOST = "elsewhere"
LOOKS = 20_000
SECONDS_IDLE = 2.0
CPU = transactions.CPU

Measure = Callable[[str], float]


def run(lab: Lab) -> None:
    """Compare two switches, whose tables hold few and many services of another host."""
    with ExitStack() as stack:
        variants: dict[str, Measure] = {}
        switches: dict[str, Switch] = {}
        for variant in COUNTS:
            lab.offer(variants, CASE, [CONNECT, STIRRED], variant, partial(_set_up, lab, variant, switches), stack)
        for variant, switch in switches.items():
            _measure_or_skip(lab, variant, [LOOK, NAME], partial(_measure_lookups, lab, switch))
        lab.alternate(CASE, [CONNECT, STIRRED], variants, partial(lab.results.put, CASE))
        for variant, switch in switches.items():
            _measure_or_skip(lab, variant, [PSS, LISTING], partial(_measure_size, lab, switch))
    cells = [LISTEN, LISTEN_MOST]
    with ExitStack() as stack:
        try:
            switch = stack.enter_context(lab.switch())
        except Unavailable as error:
            lab.skip(CASE, cells, BULK, str(error))
        else:
            _measure_or_skip(lab, BULK, cells, partial(_measure_listen, lab, switch))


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


def _measure_lookups(lab: Lab, switch: Switch, variant: str) -> None:
    found: dict[str, list[float]] = {LOOK: [], LOOK_P99: [], NAME: [], NAME_P99: []}
    for _ in range(lab.settings.rounds):
        text = lab.procs.run(_rows_command("look", _table(switch), HOST, COUNTS[variant], LOOKS), seconds=60.0)
        pairs = [[int(word) / 1000 for word in line.split()] for line in text.splitlines()]
        for column, median, p99 in ((0, LOOK, LOOK_P99), (1, NAME, NAME_P99)):
            samples = [pair[column] for pair in pairs]
            found[median].append(quantile(samples, 0.5))
            found[p99].append(quantile(samples, 0.99))
    for cell, figures in found.items():
        lab.results.put(CASE, cell, variant, figures)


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


def _measure_listen(lab: Lab, switch: Switch, variant: str) -> None:
    """Measure the latency of listen(), first on an idle switch and then during a bulk write."""
    for name, background in (
        (IDLE, [sys.executable, "-c", f"import time; time.sleep({SECONDS_IDLE})"]),
        (variant, _rows_command("fill", _table(switch), "bulk", COUNTS[MANY])),
    ):
        lab.say(f"{CASE}: {name}")
        end, out = lab.folder / f"{CASE} end {name}", lab.folder / f"{CASE} waits {name}"
        program = lab.procs.spawn(switch.run(*_rows_command("listen", end)), out=out, env=switch.env)
        try:
            lab.procs.run(background, seconds=120.0)
            end.touch()
            program.wait(30.0)
        except subprocess.TimeoutExpired:
            raise Unavailable("the program that listens did not end") from None
        finally:
            lab.procs.stop(program)
        samples = [int(line) / 1000 for line in out.read_text().splitlines()]
        if not samples:
            raise Unavailable("the program that listens measured nothing")
        lab.results.put(CASE, LISTEN, name, [quantile(samples, 0.5)])
        lab.results.put(CASE, LISTEN_MOST, name, [max(samples)])
