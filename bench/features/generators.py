"""Measures a connection's cost under each generator (the mechanism that traps calls): `make bench WHAT=generators`.

The client uses the row's generator. The server polls, and uses seccomp in all rows but the native one. The rows
alternate, so that a change in the machine's load affects all of them. On one core the server may accept before the
client's connect() returns, so compare whole connections there.
"""

import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import NamedTuple

from ..harness import machine
from ..harness.lab import free_port, wait_listening
from ..harness.paths import PROGRAMS
from ..harness.procs import Procs
from ..harness.switch import Switch
from ..host.transactions import Taken, parse

ROUNDS, WARM_UP, CONNECTIONS, PORT = 5, 100, 600, 7000


class Row(NamedTuple):
    """A row of the result. `generator` is None for native loopback. `without` is the switch's APPSWITCH_WITHOUT."""

    label: str
    generator: str | None
    without: str = ""


REFERENCE = Row("seccomp, without the core", "seccomp", "core")
ROWS = (
    Row("native loopback", None),
    Row("seccomp", "seccomp"),
    REFERENCE,
    Row("ptrace", "ptrace"),
)
#: The label of each placement, and the core to which all processes are pinned.
PLACEMENTS = (("one core", 0), ("unpinned", None))


def prepare(row: Row, procs: Procs, stack: ExitStack, transact: str, cpu: int | None) -> Callable[[], Taken]:
    """Start the row's server. Return a function that runs its client once."""
    counts = str(WARM_UP), str(CONNECTIONS)
    if row.generator is None:
        port = free_port()
        server = procs.spawn([transact, "server", "127.0.0.1", str(port), "polling"], cpu=cpu)
        stack.callback(procs.stop, server)
        wait_listening(server.pid, port)
        return lambda: parse(procs.run([transact, "client", "127.0.0.1", str(port), *counts], cpu=cpu))
    folder = stack.enter_context(tempfile.TemporaryDirectory())
    switch = stack.enter_context(Switch(Path(folder, "run"), cpu, row.without))
    serve = switch.run(transact, "server", "0.0.0.0", str(PORT), "polling", name="db")
    server = procs.spawn(serve, env=switch.env, cpu=cpu)
    stack.callback(procs.stop, server)
    switch.wait_service("db", server)
    client = switch.run(transact, "client", "db", str(PORT), *counts, options=("--generator", row.generator))
    return lambda: parse(procs.run(client, env=switch.env, cpu=cpu))


def measure(procs: Procs, transact: str, cpu: int | None) -> dict[Row, list[Taken]]:
    with ExitStack() as stack:
        clients = {row: prepare(row, procs, stack, transact, cpu) for row in ROWS}
        rounds = [{row: client() for row, client in clients.items()} for _ in range(ROUNDS)]
    return {row: [taken[row] for taken in rounds] for row in ROWS}


def main() -> None:
    print(", ".join(machine.describe().values()))
    print("| placement | client | connect | ÷ seccomp without the core | one byte each way | whole connection | ÷ |")
    print("|---|---|---|---|---|---|---|")
    with tempfile.TemporaryDirectory() as folder, Procs() as procs:
        transact = f"{folder}/transact"
        procs.run(["cc", "-O2", "-o", transact, str(PROGRAMS / "transact.c")])
        for placement, cpu in PLACEMENTS:
            results = measure(procs, transact, cpu)
            reference = median(taken.connect for taken in results[REFERENCE])
            whole_reference = median(taken.median for taken in results[REFERENCE])
            for row, runs in results.items():
                connect, exchange, whole = (
                    median(getattr(taken, part) for taken in runs) for part in ("connect", "exchange", "median")
                )
                cells = f"{connect:.0f} µs | {connect / reference:.2f} | {exchange:.0f} µs | {whole:.0f} µs"
                print(f"| {placement} | {row.label} | {cells} | {whole / whole_reference:.2f} |")
            sys.stdout.flush()


if __name__ == "__main__":
    main()
