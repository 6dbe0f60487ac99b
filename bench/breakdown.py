"""Where the microseconds of a connection go, on one core: the worker's code, its system calls, the programs."""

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
"""Handlers of floor.py, by what it calls them."""
SERVICE, PORT = "bench-breakdown", 7000
#: So many transactions that the kernel's ticks (10 ms) measure a worker well.
AT_LEAST = 5000
_TRACED = 500


def run(lab: Lab) -> None:
    """Transactions with a blocking server, the worker's time taken from /proc; and with the handlers of floor.py."""
    with ExitStack() as own:
        switch = own.enter_context(lab.switch(CPU))
        argv = switch.run(*lab.transact, "server", "0.0.0.0", str(PORT), "blocking", name=SERVICE)
        server = lab.procs.spawn(argv, env=switch.env, cpu=CPU)
        own.callback(lab.procs.stop, server)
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
    """The same transactions with one of the handlers of floor.py."""
    port = str(free_port())
    server = [*lab.transact, "server", "127.0.0.1", port, "blocking"]
    client = [*lab.transact, "client", "127.0.0.1", port, *counts(lab)]
    floor = [sys.executable, str(HERE / "floor.py"), kind]
    return parse(lab.procs.run([*floor, *server, "--", *client], cpu=CPU)).median


def _client(lab: Lab, switch: Switch, count: int, cpu: int | None) -> str:
    argv = switch.run(*lab.transact, "client", SERVICE, str(PORT), "0", str(count))
    return lab.procs.run(argv, env=switch.env, cpu=cpu, seconds=120)


def _measure(lab: Lab, switch: Switch) -> None:
    count = max(AT_LEAST, lab.settings.transactions)
    workers = [pid for pid, role in switch.pids().items() if role.startswith("worker")]
    whole, own_code, kernel = [], [], []
    for _ in range(lab.settings.rounds):
        before = _times(workers)
        whole.append(parse(_client(lab, switch, count, CPU)).median)
        user, system = (after - then for after, then in zip(_times(workers), before, strict=True))
        own_code.append(user / count)
        kernel.append(system / count)
    for what, samples in ((WHOLE, whole), (OWN_CODE, own_code), (KERNEL, kernel)):
        lab.results.put(CASE, CELL, what, samples)


def _times(pids: list[int]) -> tuple[float, float]:
    """µs that these processes have spent in user and in system mode (proc_pid_stat(5), fields 14 and 15)."""
    tick = 1e6 / os.sysconf("SC_CLK_TCK")
    fields = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids]
    return sum(int(row[11]) for row in fields) * tick, sum(int(row[12]) for row in fields) * tick


def _count_calls(lab: Lab, switch: Switch) -> None:
    """System calls of the worker for one transaction, as strace counts them."""
    need("strace")
    [worker] = [pid for pid, role in switch.pids().items() if role.startswith("worker")]
    report = lab.folder / "strace"
    tracer = lab.procs.spawn(["strace", "-c", "-p", str(worker), "-o", str(report)])
    try:
        status = Path(f"/proc/{worker}/status")
        until(lambda: f"TracerPid:\t{tracer.pid}\n" in status.read_text(), "strace's attachment")
        _client(lab, switch, _TRACED, None)
    finally:
        # so asked, strace lets go of the worker and writes its report
        lab.procs.stop(tracer, grace=10.0)
    # the last line: % of time, seconds, µs a call, calls, errors if there were any, "total"
    words = report.read_text().splitlines()[-1].split() if report.exists() else []
    if len(words) < 5 or words[-1] != "total":
        raise Unavailable("strace reported something unexpected")
    lab.results.put(CASE, CELL, CALLS, [int(words[3]) / _TRACED])
