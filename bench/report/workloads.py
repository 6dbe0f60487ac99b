"""Renders the section of docs/results/performance.md on ordinary workloads, and its plot."""

from collections.abc import Mapping, Sequence

from ..harness import traps
from ..harness.cpu import idle_case
from ..harness.paths import PERFORMANCE
from ..harness.record import Run
from ..harness.stats import Results
from ..host import web
from . import charts
from .tables import figure, gaps, made, reflow, spread, table, trap_counts

NAME, PLOT = "workload-benchmarks", "workloads.svg"
CASE, SWITCH_TIME, KERNEL_SHARE = "workloads", "workloads switch time", "workloads switch time in the kernel"
NATIVE, BRIDGE, FLOOR, APPSWITCH, USER, KERNEL = "native", "bridge", "floor", "AppSwitch", "user", "kernel"
CACHED, CACHED_KERNEL = "hosts-cache", "kernel-hosts-cache"
#: Root's switch with `--transport unix`.
UNIX = "unix"
NETWORKS = NATIVE, BRIDGE, FLOOR, APPSWITCH, USER, KERNEL, CACHED, CACHED_KERNEL, UNIX
#: The networks in the table of rates.
COLUMNS = BRIDGE, USER, APPSWITCH, UNIX, KERNEL, FLOOR, NATIVE
#: The workloads that look up a name for most requests. Only they are measured with `--hosts-cache`.
BY_NAME = "php", "requests", "redis-name", "lookup"
#: The workloads that are also measured with Unix pairs.
OVER_UNIX = "nginx-new", "nginx-kept"
#: The workloads and networks that `run` refuses to combine.
REFUSED = {("outside-allowed", KERNEL)}

#: The title of each workload, and its description unless the title says it all.
WORKLOADS = {
    "wordpress": (
        "WordPress with MariaDB",
        "Four clients get a new site's front page from nginx and PHP-FPM. Each page connects to the database.",
    ),
    "django": (
        "Django with PostgreSQL",
        "Four clients get the admin site's list of 20 users from nginx and gunicorn. Each page connects likewise.",
    ),
    "gunicorn": ("gunicorn behind nginx", "Three sync workers run a Flask page with one query to Redis, pooled."),
    "php": ("PHP-FPM behind nginx", "Four workers run a page that looks Redis up, connects and makes one query."),
    "php-unix": ("PHP-FPM by Unix socket", ""),
    "go": ("Go's default client", "It keeps two idle connections, so many requests look nginx up and connect."),
    "node": ("Node's default agent", "It keeps its connections to nginx since Node 19."),
    "requests": ("Python's requests", "`requests.get()` looks nginx up and connects for each request, one at a time."),
    "redis-name": ("Redis by name", "redis-benchmark makes a lookup and a connection for each request."),
    "lookup": ("lookups", "A C program calls `getaddrinfo()` for another program's name, one at a time."),
    "outside": ("new connections to the outside", ""),
    "outside-allowed": (
        "the outside under an allow list",
        "wrk opens a new connection to nginx for each request. Only the switch applies the list, which has one entry.",
    ),
    "udp": ("UDP, new socket each time", "A C program opens a socket, exchanges 100 bytes and closes, one at a time."),
    "nginx-new": ("nginx, new connections", "wrk connects for each request."),
    "nginx-kept": ("nginx, kept connections", ""),
}


def is_measured(workload: str, network: str) -> bool:
    """Return whether the page has a figure for this pair. The streams, which are not in `WORKLOADS`, use Unix too."""
    if network == UNIX:
        return workload in OVER_UNIX or workload not in WORKLOADS
    return workload in BY_NAME if network in (CACHED, CACHED_KERNEL) else (workload, network) not in REFUSED


def files(run: Run) -> dict[str, str]:
    """Return the section and the plot at the top of the page, by file name. They show what the run included."""
    results = run.results
    cells = [cell for cell in WORKLOADS if cell in results.cells(CASE)]
    networks = results.variants(CASE)
    text = f"""
## Ordinary workloads

Servers and clients run with their default settings. *AppSwitch* is root's switch. *User* is an ordinary user's switch.
*Kernel* has the
[kernel generator](../reference/generators.md#the-kernel-generator) for all programs. The *floor* traps the same calls
as AppSwitch and hands over a descriptor, but does nothing else. No switch of this design can connect much faster.

{made(run, "make bench WHAT=workloads")}

{rates(results, "requests a second", {cell: WORKLOADS[cell][0] for cell in cells}, without=UNIX)}

{_cached(results, cells) if {CACHED, CACHED_KERNEL} & {*networks} else ""}

{_over_unix(results, cells) if UNIX in networks else ""}

### Networks and programs

On the bridge, each program has its own network namespace, and dnsmasq answers lookups. The bridge has no firewall,
which is its best case, and NAT to the *outside*, which is another namespace. TIME_WAIT is off everywhere. Clients make
{web.CONNECTIONS} requests at a time, unless the list says otherwise. Apart from those of WordPress and Django, the
pages do almost nothing.

{_descriptions(run, cells)}

{gaps(results)}
"""
    return {PERFORMANCE: reflow(text) + "\n", PLOT: _plot(results, cells)}


def rates(results: Results, unit: str, cells: Mapping[str, str], without: str = "") -> str:
    """Return the table of ratios to the bridge, or of plain rates if the run has no bridge.

    `cells` has the titles, and `without` names a network that gets no column.
    """
    networks = [network for network in results.variants(CASE) if network != without]

    def value(cell: str, network: str) -> str:
        if (cell, network) in REFUSED:
            return "refused"
        if network == BRIDGE or BRIDGE not in networks:
            return spread(results.get(CASE, cell, network), 0)
        return spread(results.ratios(CASE, cell, network, BRIDGE), 2)

    columns = [each for each in COLUMNS if each in networks]
    titles = [each if each == BRIDGE or BRIDGE not in networks else f"{each} ÷ {BRIDGE}" for each in columns]
    rows = [[title, *(value(cell, each) for each in columns)] for cell, title in cells.items()]
    return table([unit, *titles], rows)


def _cached(results: Results, cells: Sequence[str]) -> str:
    columns = APPSWITCH, CACHED, KERNEL, CACHED_KERNEL
    rows = [
        [WORKLOADS[cell][0], *(spread(results.ratios(CASE, cell, each, BRIDGE), 2) for each in columns)]
        for cell in cells
        if cell in BY_NAME
    ]
    return f"""
### Names in /etc/hosts

These clients look up a name for each request. The option
[`--hosts-cache`](../reference/addresses.md#names-in-etchosts) spares them the DNS query.

{table([f"rate ÷ {BRIDGE}", APPSWITCH, "with the option", KERNEL, f"{KERNEL} with the option"], rows)}
"""


def _over_unix(results: Results, cells: Sequence[str]) -> str:
    rows = [
        [WORKLOADS[cell][0], spread(results.ratios(CASE, cell, UNIX, APPSWITCH), 2)]
        for cell in cells
        if cell in OVER_UNIX
    ]
    return f"""
### Unix pairs

Under root's switch with [`--transport unix`](../reference/differences.md#unix-sockets-in-place-of-tcp), a pair of Unix
sockets takes the place of TCP. The gain differs with the workload: this table has nginx, and other sections have
[a stream](#one-stream) and [bare connections](#new-connections).

{table(["rate", "Unix pair ÷ TCP"], rows)}
"""


def costs(run: Run) -> str:
    """Return the table of the switch's work for each request, or "" if the run lacks root's switch.

    *Switch* is the processor time of all its processes, including the tracers that still run at the end. A faster
    language could shorten only the part outside the kernel. The last two columns have that time for the other two
    switches. harness/traps.py explains the counts.
    """
    results = run.results
    if APPSWITCH not in results.variants(CASE):
        return ""
    rows = [
        [
            WORKLOADS[cell][0],
            *trap_counts(results, CASE, cell),
            figure(results.median(SWITCH_TIME, cell, APPSWITCH), 0),
            figure(results.median(KERNEL_SHARE, cell, APPSWITCH), 0),
            figure(results.median(idle_case(CASE), cell, APPSWITCH), 1),
            *(
                figure(results.median(SWITCH_TIME, cell, each), 0) if (cell, each) not in REFUSED else "refused"
                for each in (USER, KERNEL)
            ),
        ]
        for cell in WORKLOADS
        if cell in results.cells(CASE)
    ]
    titles = [*traps.COLUMNS, "switch, µs", "% in the kernel", "idle cores", f"{USER}, µs", f"{KERNEL}, µs"]
    return table(["for each request", *titles], rows)


def _descriptions(run: Run, cells: Sequence[str]) -> str:
    def line(cell: str) -> str:
        title, description = WORKLOADS[cell]
        version = f" (version {run.machine[cell]})" if cell in run.machine else ""
        return f"- **{title}**{version}. {description}"

    return "\n".join(line(cell) for cell in cells if WORKLOADS[cell][1])


def _plot(results: Results, cells: Sequence[str]) -> str:
    colours = {USER: charts.SKY, APPSWITCH: charts.ORANGE, KERNEL: charts.GREEN}
    ratios = {
        WORKLOADS[cell][0]: {network: results.ratios(CASE, cell, network, BRIDGE) for network in colours}
        for cell in cells
    }
    title = "Rate ÷ the bridge's (median, lowest to highest round)"
    return charts.to_svg(charts.ratios(title, ratios, colours, BRIDGE))
