"""Splits a connection's time on one core into the worker's user time, its kernel time, and the programs' time."""

from __future__ import annotations

import os
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from .lab import HERE, Lab, free_port, need
from .procs import Unavailable, until
from .switch import Switch
from .transactions import CPU, counts, parse

CASE = "breakdown"
CELL = "blocking server, one core"
WHOLE, OWN_CODE, KERNEL, CALLS = "whole", "own code", "kernel", "calls"
BARE, CAREFUL = "bare handler", "careful handler"
_FLOORS = {BARE: "bare", CAREFUL: "careful"}
"""Maps each variant to the argument that selects its handler in floor.py."""
SERVICE, PORT = "bench-breakdown", 7000
#: Enough transactions to measure a worker's CPU time accurately in kernel ticks of 10 ms.
MIN_TRANSACTIONS = 5000
_TRACED_TRANSACTIONS = 500


def run(lab: Lab) -> None:
    """Measure transactions with a blocking server: first under AppSwitch, then under the handlers of floor.py."""
    with ExitStack() as stack:
        switch = stack.enter_context(lab.switch(CPU))
        argv = switch.run(*lab.transact, "server", "0.0.0.0", str(PORT), "blocking", name=SERVICE)
        server = lab.procs.spawn(argv, env=switch.env, cpu=CPU)
        stack.callback(lab.procs.stop, server)
        switch.wait_service(SERVICE, server)
        lab.say(CASE)
        _measure(lab, switch)
        try:
            _count_calls(lab, switch)
        except Unavailable as error:
            lab.results.put(CASE, CELL, CALLS, reason=str(error))
    floors = {name: partial(_floor, lab, kind) for name, kind in _FLOORS.items()}
    lab.alternate(CASE, [CELL], floors, partial(lab.results.put, CASE))


def _floor(lab: Lab, kind: str, _: str) -> float:
    """Return the median µs of a transaction under one of the minimal handlers of floor.py."""
    port = str(free_port())
    server = [*lab.transact, "server", "127.0.0.1", port, "blocking"]
    client = [*lab.transact, "client", "127.0.0.1", port, *counts(lab)]
    floor = [sys.executable, str(HERE / "floor.py"), kind]
    return parse(lab.procs.run([*floor, *server, "--", *client], cpu=CPU)).median


def _run_client(lab: Lab, switch: Switch, count: int, cpu: int | None) -> str:
    argv = switch.run(*lab.transact, "client", SERVICE, str(PORT), "0", str(count))
    return lab.procs.run(argv, env=switch.env, cpu=cpu, seconds=120)


def _measure(lab: Lab, switch: Switch) -> None:
    count = max(MIN_TRANSACTIONS, lab.settings.transactions)
    workers = [pid for pid, role in switch.pids().items() if role.startswith("worker")]
    whole, own_code, kernel = [], [], []
    for _ in range(lab.settings.rounds):
        before = _cpu_times(workers)
        whole.append(parse(_run_client(lab, switch, count, CPU)).median)
        user, system = (after - earlier for after, earlier in zip(_cpu_times(workers), before, strict=True))
        own_code.append(user / count)
        kernel.append(system / count)
    for variant, samples in ((WHOLE, whole), (OWN_CODE, own_code), (KERNEL, kernel)):
        lab.results.put(CASE, CELL, variant, samples)


def _cpu_times(pids: list[int]) -> tuple[float, float]:
    """Return the total user and system time of these processes in µs (proc_pid_stat(5), fields 14 and 15)."""
    tick = 1e6 / os.sysconf("SC_CLK_TCK")
    fields = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids]
    return sum(int(row[11]) for row in fields) * tick, sum(int(row[12]) for row in fields) * tick


def _count_calls(lab: Lab, switch: Switch) -> None:
    """Record the worker's system calls per transaction, as counted by strace."""
    need("strace")
    [worker] = [pid for pid, role in switch.pids().items() if role.startswith("worker")]
    report = lab.folder / "strace"
    tracer = lab.procs.spawn(["strace", "-c", "-p", str(worker), "-o", str(report)])
    try:
        status = Path(f"/proc/{worker}/status")
        until(lambda: f"TracerPid:\t{tracer.pid}\n" in status.read_text(), "strace's attachment")
        _run_client(lab, switch, _TRACED_TRANSACTIONS, None)
    finally:
        # On SIGTERM, strace detaches from the worker and writes its report.
        lab.procs.stop(tracer, grace=10.0)
    # The last line has: % of time, seconds, µs per call, calls, errors (if any), "total".
    fields = report.read_text().splitlines()[-1].split() if report.exists() else []
    if len(fields) < 5 or fields[-1] != "total":
        raise Unavailable("strace reported something unexpected")
    lab.results.put(CASE, CELL, CALLS, [int(fields[3]) / _TRACED_TRANSACTIONS])
