"""Renders the section of docs/results/performance.md on the time that commands take."""

from ..harness.lab import Lab
from ..harness.record import Run
from .tables import made, reflow, spread, table

NAME = "command-benchmarks"
FILE = "performance.md"
OWN = Lab.APPSWITCH
COMMANDS, FIRST_RUN, SANDBOX = "commands", "first-run", "sandbox"
PS, TAB, HELP, VERSION = "`ps`", "the slowest Tab", "the slowest help", "`--version`"
UP, RUN = "`up`, when the switch is up", "the first `run`, which starts the switch"
PROFILE = "a sandbox with a profile"

DAILY, CROWD, COSTS = "daily", "crowd", "costs"
COPIES, PROGRAMS = 30, 300
PYTHON, STATUS = "`python -c pass`, for comparison", "`status`"
APP_RUN, APP_PS, APP_LOGS = "`app run -- true`", "`app ps`", "`app logs`"
APP_DOWN, APP_UP = "`app down`, of a server that exits at once", "`app up -d` again, of a small Python server"
APP_FOCUS, APP_PS_ALL, SERVICES, INSPECT = "`app focus`", "`app ps --all`", "`services`", "`inspect`"
PROGRAMS_QUERY, TRAFFIC_QUERY = "the API's `programs`, from Python", "the API's `traffic`, which the map polls"
METRICS_QUERY, MAP = "the API's `metrics`", "all requests of one refresh of the map"
#: Further commands, whose rows are named after them.
OTHER_LINES = (
    *("run -- true", "wait shop", "resolve --as shop localhost:45173"),
    *("tag talker a=b", "drain talker", "undrain talker"),
    *("flows", "events", "denials", "logs", "top -o json", "policy show", "fault list"),
)
OUTPUT, MEMORY = "a start command's output, MB/s", "the memory (PSS) that one more copy adds, MiB"

PYTHON_API, WINDOW, COMPOSE = "python-api", "window", "compose"
#: The number of programs in each case of the Python API.
NETWORK_SIZES = {PYTHON_API: 1, "large-network": 100}
NETWORK_STEPS = {
    "open": "opening a `Network`",
    "start": "`start`, for each server",
    "run": "`run` of `true`",
    "close": "closing it, which stops the programs in order",
}
OUTSIDE = "outside AppSwitch"
COMPOSE_SERVICES = 40
NEW_CONNECTION, DOWNLOAD = "a window's proxy: a request on a new connection, ms", "a window's proxy: a download, MB/s"
COMPOSE_UP = f"`docker-compose up -d` with {COMPOSE_SERVICES} services, s"

#: The cases in which the variants of `--compare` take part.
COMPARED = (FIRST_RUN, DAILY, CROWD, COSTS, *NETWORK_SIZES, WINDOW, COMPOSE)

_DAILY_CELLS = (
    *(PYTHON, APP_RUN, APP_PS, APP_PS_ALL, APP_LOGS, APP_FOCUS, APP_DOWN, APP_UP),
    *(PS, STATUS, SERVICES, INSPECT, PROGRAMS_QUERY, TRAFFIC_QUERY, METRICS_QUERY, MAP),
    *(f"`{line}`" for line in OTHER_LINES),
)
_PROXIED_CELLS = ((WINDOW, NEW_CONNECTION), (WINDOW, DOWNLOAD), (COMPOSE, COMPOSE_UP))
_CELLS = {COMMANDS: (TAB, HELP, VERSION, UP), FIRST_RUN: (RUN,), SANDBOX: (PROFILE,)}


def markdown(run: Run) -> str:
    """Return the section."""
    rows = [
        [cell, spread(run.results.get(case, cell, OWN))]
        for case, cells in _CELLS.items()
        if run.results.has(case)
        for cell in cells
    ]
    cases = {DAILY: "one copy, ms", CROWD: f"{COPIES} copies and {PROGRAMS} programs, ms"}
    cases = {case: heading for case, heading in cases.items() if run.results.has(case)}
    daily = [[cell, *(spread(run.results.get(case, cell, OWN)) for case in cases)] for cell in _DAILY_CELLS]
    costs = [
        [cell, spread(values)] for cell in (OUTPUT, MEMORY) if (values := run.results.get(COSTS, cell, OWN)).samples
    ]
    network = [
        [cell, *(spread(run.results.get(case, cell, OWN)) for case in NETWORK_SIZES)]
        for cell in NETWORK_STEPS.values()
        if run.results.has(PYTHON_API)
    ]
    sizes = [f"with {size} {'server' if size == 1 else 'servers'}, ms" for size in NETWORK_SIZES.values()]
    proxied = [
        [cell, *(spread(run.results.get(case, cell, variant)) for variant in (OUTSIDE, OWN))]
        for case, cell in _PROXIED_CELLS
        if run.results.has(case)
    ]
    text = f"""
## Commands

{made(run, "make bench WHAT=commands")}

{table(["command", *cases.values()], daily) if cases else ""}

{table(["other command", "ms"], rows) if rows else ""}

{table(["cost of a copy", "figure"], costs) if costs else ""}

{table(["Python API", *sizes], network) if network else ""}

{table(["through a proxy of a copy", OUTSIDE, "in the copy"], proxied) if proxied else ""}
"""
    return reflow(text) + "\n"
