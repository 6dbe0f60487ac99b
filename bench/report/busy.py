"""Renders the section of docs/results/performance.md on busy servers."""

from ..harness.paths import PERFORMANCE
from ..harness.record import Run
from .beside_pasta import failures, rates
from .tables import gaps, made, reflow

NAME = "busy-benchmarks"
IDLE_COUNT = 5000

#: The titles of the cases that are measured without and with idle descriptors.
_PAIRS = {
    "proxy-outside": "nginx as a proxy to the outside",
    "proxy-cluster": "nginx as a proxy to another host",
    "go": "Go within a host",
    "go-outside": "Go to the outside",
}
#: The rows of each case.
ROWS = {case: (title, f"{title}, {IDLE_COUNT:,} idle") for case, title in _PAIRS.items()} | {
    "kernel-server": ("nginx within a host", "nginx within a host, kernel server"),
}


def files(run: Run) -> dict[str, str]:
    """Return the section, by file name. It shows the rows and networks that the run included."""
    results = run.results
    text = f"""
## Busy servers

*Root* is root's switch, *user* an ordinary user's with its defaults, and *pasta* the network of rootless Podman. The
bridge and the outside are those of the [workloads](#networks-and-programs).

{made(run, "make bench WHAT=busy")}

{rates(results, "requests a second")}

The proxy, like the other clients, connects for each request. In the *idle* rows, the proxy's only worker has that many
silent clients, and Go has as many pipes in its epoll. Without root, nginx gets
[`--trap-epoll`](../reference/switch.md#trapping-epoll_ctl) by itself. In the last row, only the server has the
[kernel generator](../reference/generators.md#the-kernel-generator).

{failures(results)}

{gaps(results)}
"""
    return {PERFORMANCE: reflow(text) + "\n"}
