"""Renders a section of docs/results/performance.md, which compares an AppSwitch gateway with HAProxy."""

from ..harness.paths import PERFORMANCE
from ..harness.record import Run
from .tables import figure, gaps, made, reflow, spread, table

NAME = "gateway-benchmarks"
SPEED, MEMORY, EGRESS = "speed", "memory", "egress"
DIRECT, HAPROXY, EXPOSED = "nothing between", "HAProxy, plain servers", "HAProxy, `--expose`"
GATEWAY, NO_CORE = "gateway", "gateway, without the core"
VARIANTS = (DIRECT, HAPROXY, EXPOSED, GATEWAY, NO_CORE)
SIZES = {"8 KiB writes, Gbit/s": 8 << 10, "128 KiB writes, Gbit/s": 128 << 10}
NEW, LATENCY = "new connections a second", "small request, µs"
CELLS = (*SIZES, NEW, LATENCY)
ROUND_TRIP, CONNECTS = 0.05, 100
NATIVE, BY_GATEWAY = "natively, to the gateway's host", "`--egress gateway`"
ALL_CONNECTED, STALL = f"{CONNECTS} connects, ms", "longest `connect()` call, ms"
COUNTS = (0, 5_000, 9_500, 10_000, 20_000)


def files(run: Run) -> dict[str, str]:
    results = run.results
    speed = [[name, *(spread(results.get(SPEED, cell, name)) for cell in CELLS)] for name in VARIANTS]
    counts = [count for count in COUNTS if results.median(MEMORY, str(count), GATEWAY) is not None]
    memory = [[name, *(figure(results.median(MEMORY, str(n), name), 0) for n in counts)] for name in (HAPROXY, GATEWAY)]
    egress = [
        [name, *(spread(results.get(EGRESS, cell, name)) for cell in (ALL_CONNECTED, STALL))]
        for name in (NATIVE, BY_GATEWAY)
    ]
    text = f"""
## Gateways

A client outside reaches iperf 2 and nginx on an inner host, through a gateway or through HAProxy in TCP mode with one
thread. HAProxy forwards to plain servers, or to servers under AppSwitch with `--expose`. *Without the core* applies to
the server's host, because a gateway never uses the compiled core.

{made(run, "make bench WHAT=gateway")}

{table(["", *CELLS], speed)}

### Egress over a slow link

An asyncio program opens {CONNECTS} connections at once. The link between its host and the gateway has a round trip of
{ROUND_TRIP * 1000:.0f} ms.

{table(["", ALL_CONNECTED, STALL], egress)}

### Memory

The table has the resident memory of the process in MiB, by the number of idle connections.

{table(["", *(f"{count:,}" for count in counts)], memory)}

{gaps(results)}
"""
    return {PERFORMANCE: reflow(text) + "\n"}
