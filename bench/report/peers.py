"""Renders the section of docs/results/performance.md that compares AppSwitch with HAProxy, pasta and slirp4netns."""

from ..harness.record import Run
from ..host.peers import APPSWITCH, CASE, CELLS, PEERS
from .tables import spread, table


def section(run: Run) -> str:
    """Return the section. It has only ratios, because AppSwitch's own rates are reported elsewhere."""
    rows = [[cell, *(spread(run.results.ratios(CASE, cell, APPSWITCH, peer), 2) for peer in PEERS)] for cell in CELLS]
    versions = ", ".join(
        f"{name} {run.machine[name]}" for name in ("HAProxy", "passt", "slirp4netns") if name in run.machine
    )
    return f"""
### Sidecars and rootless networks

{table(["AppSwitch's request rate", *(f"÷ {peer}" for peer in PEERS)], rows)}

Above 1, AppSwitch is faster. *Two HAProxy* is a sidecar in TCP mode for the client and another for the server. With
*pasta* and *slirp4netns*, both have a namespace and a forwarder, as rootless containers do.
{f"Packages: {versions}." if versions else ""}
"""
