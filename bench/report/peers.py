"""Renders the section of docs/benchmarks.md that compares AppSwitch with HAProxy, pasta and slirp4netns."""

from __future__ import annotations

from ..cpu import idle_case
from ..peers import APPSWITCH, CASE, CELLS, NATIVE, PEERS
from ..record import Run
from ..stats import NOT_MEASURED, Results, ratio
from .tables import figure, table


def section(run: Run) -> str:
    """Return the table, and a ranking for each of its rows."""
    results = run.results
    variants = (NATIVE, APPSWITCH, *PEERS)
    rows = [[cell, *(_entry(results, cell, variant) for variant in variants)] for cell in CELLS]
    versions = ", ".join(
        f"{name} {run.machine[name]}" for name in ("HAProxy", "passt", "slirp4netns") if name in run.machine
    )
    return f"""
## How does it compare with the alternatives?

{table(["requests/s (÷ native; idle cores)", *variants], rows)}

{" ".join(_ranking(results, cell) for cell in CELLS)}

*Two HAProxy*: a sidecar in TCP mode for the client and one for the server, all on one loopback. *pasta* and
*slirp4netns*: client and server each have a namespace and a forwarder, as rootless containers do, and meet at a
published port. pasta splices on both sides; slirp4netns uses an MTU of 65,520 and its own port forwarding. All clients
call by address. {f"Packages: {versions}." if versions else ""}
"""


def _entry(results: Results, cell: str, variant: str) -> str:
    rate = results.median(CASE, cell, variant)
    if rate is None:
        return NOT_MEASURED
    share = figure(ratio(rate, results.median(CASE, cell, NATIVE)), 2)
    return f"{figure(rate, 0)} ({share}; {figure(results.median(idle_case(CASE), cell, variant), 1)})"


def _ranking(results: Results, cell: str) -> str:
    """Return a sentence that compares AppSwitch with the fastest alternative measured."""
    rates = {peer: rate for peer in PEERS if (rate := results.median(CASE, cell, peer))}
    own = results.median(CASE, cell, APPSWITCH)
    if own is None or not rates:
        return f"*{cell}*: no comparison was possible."
    best = max(rates, key=rates.__getitem__)
    ours, theirs = (results.get(CASE, cell, variant).samples for variant in (APPSWITCH, best))
    standing = "ahead of" if own > rates[best] else "behind" if own < rates[best] else "level with"
    overlap = ", but their runs overlap" if min(ours) <= max(theirs) and min(theirs) <= max(ours) else ""
    return (
        f"*{cell}*: AppSwitch is {standing} the fastest alternative measured, {best}, "
        f"at {figure(own / rates[best], 2)} times its rate{overlap}."
    )
