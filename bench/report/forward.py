"""Renders the section of docs/results/benchmarks.md on forwarders."""

from __future__ import annotations

from ..harness.record import Run
from .tables import made, reflow, spread, table

NAME = "forward-benchmarks"
FILE = "benchmarks.md"
LOCAL, NAMED, VIA = CASES = "local", "named", "via"
DOWNLOAD, UPLOAD, NEW = CELLS = "download, Gbit/s", "upload, Gbit/s", "new connections a second"
DIRECT, SOCAT, PLAIN_SOCAT, SSH = "no forwarder", "socat as a program", "socat without AppSwitch", "`ssh -L`"
OWN = {LOCAL: "`forward`", NAMED: "`forward --name`", VIA: "`forward --via`"}
_TABLES = {
    LOCAL: ("from the machine to a service", (DIRECT, PLAIN_SOCAT, SOCAT)),
    NAMED: ("from a program to an outside server", (SOCAT,)),
    VIA: ("from another machine", (SSH,)),
}


def _table(run: Run, case: str) -> str:
    title, peers = _TABLES[case]
    rows = [[row, *(spread(run.results.get(case, cell, row)) for cell in CELLS)] for row in (*peers, OWN[case])]
    return table([title, *CELLS], rows)


def markdown(run: Run) -> str:
    """Return the section."""
    tables = "\n\n".join(_table(run, case) for case in CASES if run.results.has(case))
    text = f"""
## Forwarders

This section compares [`appswitch forward`](../reference/forwarders.md) with socat and `ssh -L`, all run by an ordinary
user under root's switch. iperf3 sends one stream, and wrk opens 16 connections at a time to nginx, each for one
request. socat forks for each connection, and has a buffer of 256 KiB. `ssh -L` leads straight to a server without
AppSwitch. The two machines are network namespaces, so all processes share the same cores.

{made(run, "make bench-forward", NAME)}

{tables}

New connections are bound by trapped calls: a forwarder makes more than a dozen for each, most of them to pass resets
and half-closes on. With `--via`, the data passes through one more process at each end, and here those compete with
ssh's encryption for the cores.
"""
    return reflow(text) + "\n"
