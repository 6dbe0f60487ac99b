"""Renders docs/gateway-benchmarks.md, which compares an AppSwitch gateway with HAProxy."""

from __future__ import annotations

from ..record import Run
from ..stats import ratio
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
    times = [
        [
            f"{ours} ÷ {theirs}",
            *(figure(ratio(*(results.median(SPEED, cell, name) for name in (ours, theirs))), 2) for cell in CELLS),
        ]
        for theirs in (HAPROXY, EXPOSED)
        for ours in (GATEWAY, NO_CORE)
    ]
    memory = [[name, *(figure(results.median(MEMORY, str(n), name), 0) for n in COUNTS)] for name in (HAPROXY, GATEWAY)]
    egress = [
        [name, *(spread(results.get(EGRESS, cell, name)) for cell in (ALL_CONNECTED, STALL))]
        for name in (NATIVE, BY_GATEWAY)
    ]
    text = f"""
# A gateway, measured
A client outside reaches iperf 2 and nginx on an inner host. Between them stands a gateway, or HAProxy in TCP mode with
one thread and `splice-auto`. HAProxy leads to plain servers, or to servers under AppSwitch with `--expose`. All hosts
are namespaces of one machine, and share its processors. The compiled core works on the server's host only.
{made(run, "make bench-gateway", NAME)}
## Speed
{table(["", *CELLS], speed)}

{table(["", *CELLS], times)}

## Egress over a slow link
An asyncio program opens {CONNECTS} connections at once. The link between its host and the gateway has a round trip of
{ROUND_TRIP * 1000:.0f} ms, and the destination is next to the gateway.
A connect through a gateway takes two round trips.

{table(["", ALL_CONNECTED, STALL], egress)}

## Memory
MiB that the process has resident, by its idle connections. The kernel's sockets are not counted. A connection takes
two descriptors, so the machine's hard limit of open files says how many can be measured.

{table(["", *(f"{count:,}" for count in COUNTS)], memory)}

{gaps(results)}
"""
    return {f"{NAME}.md": reflow(text)}
