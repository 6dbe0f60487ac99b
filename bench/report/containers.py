"""docs/container-benchmarks.md and its plot. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from ..plot import TIMES, number
from ..record import Run
from ..stats import Results, ratio
from .tables import figure, gaps, made, reflow, span, spread, table

NAME = "container-benchmarks"
BRIDGE, APPSWITCH = "bridge", "AppSwitch"
THROUGHPUT, REQUESTS, START, CPU = "throughput", "requests", "start", ", processor"
SIZES = {"1 KiB": 1 << 10, "8 KiB": 8 << 10, "64 KiB": 64 << 10, "128 KiB": 128 << 10, "1 MiB": 1 << 20}
REDIS, NGINX_NEW = "redis-benchmark, GET", "nginx and wrk, a connection for each"
SERVERS = (REDIS, "nginx and wrk, kept connections", NGINX_NEW)
TRUE = "`docker run --rm IMAGE true`"
_COLOURS = {BRIDGE: "#999999", APPSWITCH: "#d55e00"}
_WIDTH, _PANEL, _TALLEST, _BAR = 920, 300, 190, 48


def files(run: Run) -> dict[str, str]:
    results = run.results
    text = f"""
# Containers, measured
Two containers on Docker's bridge, and two with `--runtime appswitch`. Processor time is that of the whole machine.
{made(run, "make bench-containers", NAME)}
## Throughput
iperf 2 by the size of its writes, as in Figure 3 of the paper. The paper finds "several times" the bridge's rate. Here
it is {span(_times(results, THROUGHPUT, size) for size in SIZES)} times.

![Rate and processor time by the size of a write]({NAME}.svg)

{_tables(results, THROUGHPUT, SIZES, "Gbit/s", "processor, ns for a KiB")}

## Servers
{_tables(results, REQUESTS, SERVERS, "1000 requests a second", "processor, µs for a request")}

## Start
{_tables(results, START, [TRUE], "ms", "processor, ms")}

{gaps(results)}
"""
    return {f"{NAME}.md": reflow(text), f"{NAME}.svg": _plot(results)}


def _times(results: Results, case: str, cell: str) -> float | None:
    return ratio(results.median(case, cell, APPSWITCH), results.median(case, cell, BRIDGE))


def _tables(results: Results, case: str, cells: Iterable[str], unit: str, cpu_unit: str) -> str:
    def row(of: str, cell: str) -> list[str]:
        return [cell, *(spread(results.get(of, cell, name)) for name in _COLOURS), figure(_times(results, of, cell), 2)]

    return "\n\n".join(
        table([head, *_COLOURS, "AppSwitch ÷ bridge"], [row(of, cell) for cell in cells])
        for of, head in ((case, unit), (case + CPU, cpu_unit))
    )


def _plot(results: Results) -> str:
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {2 * _PANEL}" role="img" font-size="13" '
        'text-anchor="middle" font-family="Helvetica, Arial, sans-serif">',
        "<title>iperf 2 between two containers, by the size of a write</title>",
        '<rect width="100%" height="100%" fill="#ffffff"/>',
        *_panel(results, THROUGHPUT, 'iperf 2, Gbit/s (the paper: "several times" the bridge)', 0),
        *_panel(results, THROUGHPUT + CPU, "Processor time, ns for a KiB", _PANEL),
    ]
    for x, (name, colour) in zip((730, 810), _COLOURS.items(), strict=True):
        lines.append(f'<rect x="{x}" y="15" width="12" height="12" fill="{colour}"/>')
        lines.append(f'<text x="{x + 17}" y="26" text-anchor="start">{name}</text>')
    return "\n".join([*lines, "</svg>", ""])


def _panel(results: Results, case: str, title: str, above: int) -> Iterable[str]:
    base = above + _PANEL - 50
    top = max(results.median(case, size, name) or 0 for size in SIZES for name in _COLOURS) or 1
    yield f'<text x="40" y="{above + 26}" font-size="16" font-weight="bold" text-anchor="start">{title}</text>'
    for index, size in enumerate(SIZES):
        middle = round(_WIDTH * (index + 0.5) / len(SIZES))
        for x, (name, colour) in zip((middle - _BAR - 2, middle + 2), _COLOURS.items(), strict=True):
            if (value := results.median(case, size, name)) is not None:
                tall = round(_TALLEST * value / top)
                yield f'<rect x="{x}" y="{base - tall}" width="{_BAR}" height="{tall}" fill="{colour}"/>'
                yield f'<text x="{x + _BAR // 2}" y="{base - tall - 5}">{number(value)}</text>'
        times = _times(results, case, size)
        words = "not measured" if times is None else f"{number(times)} {TIMES} bridge"
        yield f'<text x="{middle}" y="{base + 18}" font-weight="bold">{size}</text>'
        yield f'<text x="{middle}" y="{base + 35}">{words}</text>'
