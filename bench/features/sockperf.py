"""Measures UDP with standard tools for bench/features/udp.py: sockperf (latency and throughput) and iperf 2."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Protocol

from ..harness.lab import Lab, need
from ..harness.procs import Unavailable, until
from ..report.udp import IPERF, IPERF_SIZE, PERF, PERF_CAME, PERF_SENT, PERF_SIZES, cell

ROUNDS = 1
_PORTS = {"ping": "7100", **{f"flow{size}": str(7101 + n) for n, size in enumerate(PERF_SIZES)}}
_IPERF_PORT = "7110"


class Place(Protocol):
    """The environment in which a tool's server and client run."""

    def serve(self, kind: str, argv: list[str], port: str, out: Path | None = None) -> subprocess.Popen[bytes]:
        """Start a server, and return when it has bound its port."""

    def call(self, *argv: str) -> str:
        """Run a client and return its output."""

    def address(self, kind: str) -> str:
        """Return the IP address at which the client reaches this server."""


def measure(lab: Lab, placement: str, places: Mapping[str, Place]) -> None:
    """Run both tools for one CPU placement. If a tool is missing or fails, mark its cells as not measured."""
    for tool, cells, run in (
        ("sockperf", [(case, size) for size in PERF_SIZES for case in (PERF, PERF_CAME, PERF_SENT)], _sockperf),
        ("iperf", [(IPERF, IPERF_SIZE), (PERF_SENT + IPERF, IPERF_SIZE)], _iperf),
    ):
        for name, place in places.items():
            try:
                need(tool)
                lab.say(f"{tool}, {placement}: {name}")
                run(lab, placement, name, place)
            except Unavailable as error:
                for case, size in cells:
                    lab.skip(case, [cell(size, placement)], name, str(error))


def _sockperf(lab: Lab, placement: str, name: str, place: Place) -> None:
    place.serve("ping", ["sockperf", "sr", "-p", _PORTS["ping"]], _PORTS["ping"])
    for size in PERF_SIZES:
        args = ("-t", "1", "-m", str(size), "-i")
        taken = [
            number(place.call("sockperf", "pp", "-p", _PORTS["ping"], *args, place.address("ping")), "percentile 50")
            for _ in range(ROUNDS)
        ]
        kind = f"flow{size}"
        log = lab.folder / f"sockperf-{len(list(lab.folder.iterdir()))}"
        server = place.serve(kind, ["sockperf", "sr", "-p", _PORTS[kind]], _PORTS[kind], log)
        outputs = [place.call("sockperf", "tp", "-p", _PORTS[kind], *args, place.address(kind)) for _ in range(ROUNDS)]
        # The client reports only what it sent. The server reports what it received when it exits.
        os.killpg(server.pid, signal.SIGINT)
        came = until(lambda log=log: received(log.read_text()), "what sockperf's server says at its end")  # type: ignore[misc]
        rates = [number(text, "Message Rate") for text in outputs]
        sent = sum(number(text, "Total of") for text in outputs)
        where = cell(size, placement)
        lab.results.put(PERF, where, name, taken)
        lab.results.put(PERF_SENT, where, name, rates)
        lab.results.put(PERF_CAME, where, name, arrived(rates, came, sent))


def _iperf(lab: Lab, placement: str, name: str, place: Place) -> None:
    place.serve("iperf", ["iperf", "-s", "-u", "-p", _IPERF_PORT], _IPERF_PORT)
    args = ("-u", "-b", "100g", "-t", "1", "-l", str(IPERF_SIZE), "-p", _IPERF_PORT, "-c")
    taken = [counted(place.call("iperf", *args, place.address("iperf"))) for _ in range(ROUNDS)]
    where = cell(IPERF_SIZE, placement)
    lab.results.put(IPERF, where, name, [came for came, _ in taken])
    lab.results.put(PERF_SENT + IPERF, where, name, [sent for _, sent in taken])


def number(text: str, after: str) -> float:
    """Return the first number that follows `after` on its line. Raises Unavailable if there is none."""
    # `after` may end inside a number: "percentile 50" must match "percentile 50.000".
    found = re.search(re.escape(after) + r"(?:\.0+)?+(?![\d.])[^\d\n]*(\d+(?:\.\d+)?)", text)
    if found is None:
        raise Unavailable(f"there is no {after!r} in what sockperf printed")
    return float(found[1])


def received(text: str) -> float | None:
    """Return the message count that sockperf's server prints on exit, or None if it has not printed it yet."""
    found = re.search(r"Total (\d+) messages received", text)
    return float(found[1]) if found else None


def arrived(rates: list[float], came: float, sent: float) -> list[float]:
    """Scale each sending rate by the overall fraction that arrived. Raises Unavailable if nothing was sent."""
    if not sent:
        raise Unavailable("sockperf sent nothing")
    return [rate * min(1.0, came / sent) for rate in rates]  # the server also counts warm-up messages


def counted(text: str) -> tuple[float, float]:
    """Return the datagrams per second received and sent, from iperf's "Server Report" and by the server's clock."""
    report = text.partition("Server Report")[2]
    found = re.search(r"-\s*(\d+\.\d+) sec .*\s(\d+)/\s*(\d+) \(", report)
    if found is None or not float(found[1]):
        raise Unavailable("iperf's server did not report")
    seconds, lost, total = float(found[1]), int(found[2]), int(found[3])
    return (total - lost) / seconds, total / seconds
