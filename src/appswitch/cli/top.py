"""`appswitch top`: the services, the busiest first."""

from __future__ import annotations

import os
from functools import partial

from appswitch.cli import top_table
from appswitch.cli.ask import ask
from appswitch.cli.main import warn
from appswitch.cli.options import OUTPUT, RUN_DIR, Command, Option, UsageError, Values, either
from appswitch.cli.output import report
from appswitch.control.requests import GetTraffic

#: Seconds that rates and times are of.
USUAL, LONGEST = 10, 3600


def main(values: Values) -> int:
    seconds = round(values.seconds("--seconds", USUAL, LONGEST))
    if seconds < 1:
        raise UsageError(f"--seconds takes a time from 1s to {LONGEST}s, not {values.one('--seconds')!r}")
    read = partial(ask, values, GetTraffic(seconds=seconds, all_hosts=values.flag("--all-hosts")))
    found, order = read(), values.one("--sort") or top_table.USUAL_ORDER
    on_terminal = os.isatty(0) and os.isatty(1) and os.environ.get("TERM") not in ("dumb", "unknown")
    if on_terminal and not values.flag("--output"):
        from appswitch.cli import top_screen  # here, for one look needs no Rich

        top_screen.run(found, read, top_screen.Screen(order, seconds))
        return 0
    for sentence in found["warnings"]:
        warn(sentence)
    loads = top_table.in_order(found["services"], order)
    document = found | {"services": loads} if values.flag("--sort") else found
    columns = top_table.COLUMNS.values()
    rows = [[*(column.cell(load) for column in columns), top_table.state(load)] for load in loads]
    return report(values, document, [*(column.title for column in columns), "STATE"], rows)


_ORDERS = tuple(top_table.COLUMNS)
COMMAND = Command(
    "top",
    "[OPTIONS]",
    "Show services by host: connections and refusals per second, open connections, and connect latency.",
    (
        Option("--sort", "COLUMN", f"{either(_ORDERS)} (default: {top_table.USUAL_ORDER})", _ORDERS),
        Option("--seconds", "TIME", f"compute rates and latency over this period (default: {USUAL})"),
        Option("--all-hosts", "", "count the clients of all hosts, not only this one's"),
        OUTPUT,
        RUN_DIR,
    ),
    main,
    """
On a terminal it refreshes every second. Left and right choose the sort column, r reverses the order, up and down
scroll, and q quits. With -o, or into a pipe, it prints one snapshot.

JSON: {warnings: [text], services: [{name, host, instances, states: {STATE: count}, LOAD}], links: [{client,
client_host, service, LOAD}]}. LOAD: connects, refusals, connects_per_s, refusals_per_s, open,
reason and refused_port (of the last refusal), denied and unresolved (both part of refusals), dns_name,
setup_median_us, setup_p99_us. See docs/map.md.""",
)
