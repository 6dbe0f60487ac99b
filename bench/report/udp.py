"""Renders a section of docs/results/performance.md: AppSwitch's overhead per datagram."""

from ..harness.lab import Lab
from ..harness.record import Run
from ..harness.stats import Figure, Results, ratio
from .tables import figure, gaps, made, reflow, span, spread, table

NATIVE, BRIDGE, RELAYED, APPSWITCH = "native loopback", "bridge", "by the relay", Lab.APPSWITCH
COLUMNS = (NATIVE, BRIDGE, APPSWITCH, RELAYED)
EXCHANGE, ONE_WAY, CPU_TIME = "exchange", "one way", "relay"
PINNED, UNPINNED = "one core", "unpinned"
RELAY = "relay"
SIZES = (100, 1400)


def cell(size: int, placement: str) -> str:
    """Return the name of a table row."""
    return f"{size} bytes, {placement}"


def markdown(run: Run) -> str:
    """Return the section."""
    results = run.results
    cells = [cell(size, placement) for placement in (PINNED, UNPINNED) for size in SIZES]
    exchanges = [_row(results, EXCHANGE, one) for one in cells]
    one_way_rows = [_row(results, ONE_WAY, one, 0.001) for one in cells]
    times = [results.median(CPU_TIME, placement, RELAYED) for placement in (PINNED, UNPINNED)]
    head = ["", *COLUMNS, "AppSwitch ÷ native"]
    text = f"""
## UDP

{made(run, "make bench WHAT=udp")}

Under *AppSwitch*, the kernel carries established conversations, as it does for
[root's programs](../reference/addresses.md#udp). *By the relay*, a process of the switch carries each datagram, as it
does for ordinary users.

{table(["µs: a datagram and its answer", *head[1:]], exchanges)}

{table(["thousands of datagrams received a second", *head[1:]], one_way_rows)}

The client sends as fast as it can. The
relay spends {span(times)} µs of processor time on each datagram, so a fast sender keeps one more core busy.

{gaps(results)}
"""
    return reflow(text) + "\n"


def _row(results: Results, case: str, one: str, times: float = 1) -> list[str]:
    found = [results.get(case, one, variant) for variant in COLUMNS]
    scaled = [Figure(tuple(times * sample for sample in each.samples), each.reason) for each in found]
    share = ratio(results.median(case, one, APPSWITCH), results.median(case, one, NATIVE))
    return [one, *map(spread, scaled), figure(share)]
