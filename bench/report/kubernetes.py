"""Renders a section of docs/results/performance.md, which compares AppSwitch with kube-proxy."""

from ..harness.paths import PERFORMANCE
from ..harness.record import Run
from ..harness.stats import ratio
from .tables import figure, gaps, made, reflow, spread, table, trap_table

NAME, REQUESTS = "kubernetes-benchmarks", "requests"
KUBE_PROXY, APPSWITCH = VARIANTS = "kube-proxy", "AppSwitch"
KEPT, NEW, REMOTE = CELLS = (
    "one node, kept connections",
    "one node, a connection for each",
    "two nodes, kept connections",
)


def files(run: Run) -> dict[str, str]:
    results = run.results
    times = {
        cell: ratio(results.median(REQUESTS, cell, APPSWITCH), results.median(REQUESTS, cell, KUBE_PROXY))
        for cell in CELLS
    }
    rows = [
        [cell, *(spread(results.get(REQUESTS, cell, name)) for name in VARIANTS), figure(times[cell], 2)]
        for cell in CELLS
    ]
    text = f"""
## Kubernetes

The load generator wrk keeps 16 requests in flight
to nginx, through a ClusterIP Service. Pods under runc go through kube-proxy's iptables rules
and a bridge. Pods with the RuntimeClass `appswitch` run in the same cluster. The nodes are namespaces of one machine.
{made(run, "make bench WHAT=kubernetes")}
{table(["1000 requests a second", *VARIANTS, "AppSwitch ÷ kube-proxy"], rows)}

{gaps(results)}
"""
    return {PERFORMANCE: reflow(text) + "\n"}


def counts(run: Run) -> str:
    """Return the table of the traps for each request, which are the sums of all nodes."""
    return trap_table(run.results, REQUESTS, CELLS)
