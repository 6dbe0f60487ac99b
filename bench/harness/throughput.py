"""Parses the reports of iperf 2, and repeats the runs that a bug of its server distorts.

The server of iperf 2.1.8 can miss a wake-up between two of its threads, and then closes the connection a second late.
The client counts that second, and so reports too low a rate. This happens on any network.
"""

import re
from collections.abc import Callable

from .procs import Unavailable
from .stats import Load

ATTEMPTS = 5
#: A little less than the server's second, because iperf rounds its interval to tenths.
_LATE_S = 0.9


def closed_late(output: str, seconds: float) -> bool:
    """Return whether the output of `iperf -y C -t SECONDS` reports a run that lasted a second too long."""
    interval = re.search(r"^(?:[^,\n]*,){6}[\d.]+-([\d.]+),", output, re.MULTILINE)
    return interval is not None and float(interval[1]) >= seconds + _LATE_S


def repeat_if_late[T](run: Callable[[], T], seconds: float, output_of: Callable[[T], str] = str) -> T:
    """Return the result of the first run that ends on time, whatever its rate. Raises Unavailable if none does."""
    for _ in range(ATTEMPTS):
        result = run()
        if not closed_late(output_of(result), seconds):
            return result
    raise Unavailable(f"iperf ended at least a second late in {ATTEMPTS} runs in a row")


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
