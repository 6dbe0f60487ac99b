"""Parses the reports of iperf 2."""

from __future__ import annotations

from .procs import Unavailable
from .stats import Load


def parse_csv(line: str) -> float:
    """Return Gbit/s from a line of `iperf -y C`: date, 2 addresses with ports, id, interval, bytes, bit/s."""
    fields = line.strip().split(",")
    if len(fields) < 9 or not fields[8].isdigit():
        raise Unavailable(f"iperf reported something unexpected: {line.strip()[:80]!r}")
    return int(fields[8]) / 1e9


def parse_writes(line: str, size: int) -> Load:
    """Return the writes of `size` bytes and their rate from a line of `iperf -y C`."""
    rate = parse_csv(line) * 1e9 / 8 / size
    if not rate:
        raise Unavailable("iperf sent nothing")
    return Load(int(line.split(",")[7]) / size, rate)
