"""Renders the section of docs/results/performance.md on forwarders."""

from ..harness.record import Run
from .tables import made, reflow, spread, table

NAME = "forward-benchmarks"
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

An ordinary user runs [`appswitch forward`](../guides/migrating.md#forwarders), socat and `ssh -L` under root's switch.
iperf3 sends one stream, and wrk opens a connection for each request. The two machines are network namespaces, so all
processes share the same cores.

{made(run, "make bench WHAT=forward")}

{tables}
"""
    return reflow(text) + "\n"
