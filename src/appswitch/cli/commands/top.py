"""`appswitch top`: shows the traffic of each service, busiest first, as a live screen or as one snapshot."""

import os
from functools import partial

from appswitch.cli.ask import ask
from appswitch.cli.main import warn
from appswitch.cli.output import top_table
from appswitch.cli.output.formatting import report
from appswitch.cli.parsing.options import OUTPUT, RUN_DIR, Command, Option, UsageError, Values, either
from appswitch.control.requests import GetTraffic
from appswitch.util.text.names import merge_omissions
lazy from appswitch.cli.output import top_screen

#: The default and maximum period over which rates and latencies are computed, in seconds.
DEFAULT_PERIOD, MAX_PERIOD = 10, 3600


def main(values: Values) -> int:
    seconds = round(values.seconds("--seconds", DEFAULT_PERIOD, MAX_PERIOD))
    if seconds < 1:
        raise UsageError(f"--seconds takes a time from 1s to {MAX_PERIOD}s, not {values.one('--seconds')!r}")
    fetch = partial(ask, values, GetTraffic(seconds=seconds, all_hosts=values.flag("--all-hosts")))
    traffic, order = fetch(), values.one("--sort") or top_table.DEFAULT_ORDER
    on_terminal = os.isatty(0) and os.isatty(1) and os.environ.get("TERM") not in ("dumb", "unknown")
    if on_terminal and not values.flag("--output"):
        top_screen.run(traffic, fetch, top_screen.TopScreen(order, seconds))
        return 0
    for warning in merge_omissions(traffic["warnings"]):
        warn(warning)
    services = top_table.sort_rows(traffic["services"], order)
    document = traffic | {"services": services} if values.flag("--sort") else traffic
    columns = top_table.COLUMNS.values()
    rows = [[*(column.cell(row) for column in columns), top_table.state(row)] for row in services]
    return report(values, document, [*(column.title for column in columns), "STATE"], rows, top_table.droppable(order))


_SORT_COLUMNS = tuple(top_table.COLUMNS)
COMMAND = Command(
    "top",
    "[OPTIONS]",
    "Show services by host: connections and refusals per second, open connections, and connect latency.",
    (
        Option("--sort", "COLUMN", f"{either(_SORT_COLUMNS)} (default: {top_table.DEFAULT_ORDER})", _SORT_COLUMNS),
        Option("--seconds", "TIME", f"compute rates and latency over this period (default: {DEFAULT_PERIOD})"),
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
setup_median_us, setup_p99_us. See docs/guides/observing.md#the-map.""",
)
