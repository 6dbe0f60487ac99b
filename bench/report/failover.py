"""Renders the section of docs/results/performance.md on connects that can fail over."""

from ..harness.paths import PERFORMANCE
from ..harness.record import Run
from ..harness.stats import Results, ratio
from ..multihost.delay import CONNECTIONS, ONE_WAY_US
from .tables import figure, gaps, made, reflow, spread, table

NAME = "failover-benchmarks"
CASE = "failover"
WORKER_TIME = f"{CASE} worker time"
NATIVE, APPSWITCH = NETWORKS = "native", "appswitch"
PYTHON, PHP, NODE, WRK, NGINX = CLIENTS = "Python", "PHP", "Node", "wrk", "nginx as a proxy"
INSTANCES = (1, 2)


def cell_of(client: str, count: int) -> str:
    return f"{client}, {count} instance{'s' * (count > 1)}"


CELLS = {cell_of(client, count): (client, count) for client in CLIENTS for count in INSTANCES}


def _row(results: Results, client: str) -> list[str]:
    cells = [cell_of(client, count) for count in INSTANCES]
    one, two = (results.median(WORKER_TIME, cell, APPSWITCH) for cell in cells)
    return [
        client,
        figure(results.median(CASE, cells[0], NATIVE), 0),
        *(spread(results.ratios(CASE, cell, APPSWITCH, NATIVE), 2) for cell in cells),
        figure(one, 0),
        figure(two, 0),
        figure(ratio(two, one), 1),
    ]


def files(run: Run) -> dict[str, str]:
    heads = ["client", "native, connections/s", "1 instance ÷ native", "2 instances ÷ native"]
    heads += ["workers, µs with 1", "with 2", "2 ÷ 1"]
    text = f"""
## Connects that can fail over

Each client makes a new, non-blocking connection for every request to nginx on another host, over a link with a round
trip of {2 * ONE_WAY_US / 1000:g} ms. Python and PHP make one request at a time, and the others {CONNECTIONS}. The
workers' processor time is that of the client's host, for one connection.

{made(run, "make bench WHAT=failover")}

{table(heads, [_row(run.results, client) for client in CLIENTS])}

With two instances, a connect [runs in the background](../reference/differences.md#connects-in-the-background), unless
the client is nginx. wrk never reads `SO_ERROR`, so each of its connects also waits for the handshake.

{gaps(run.results)}
"""
    return {PERFORMANCE: reflow(text) + "\n"}
