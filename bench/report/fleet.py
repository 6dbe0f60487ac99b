"""Renders a section of docs/results/performance.md: what ordinary events cost a cluster of many hosts."""

from ..harness.lab import Lab, Settings
from ..harness.paths import PERFORMANCE
from ..harness.record import Run
from .tables import gaps, made, reflow, spread, table

NAME = "fleet"
OWN = Lab.APPSWITCH
#: The names of the rows. Those of `REFUSALS` are also commands of programs/fleet.py.
CONNECTS, DATAGRAMS, SOCKETS = REFUSALS = "connects", "datagrams", "sockets"
IDLE, UNNAMED, FEW, MANY = "idle", "unnamed", "few instances", "many instances"
SECURE, ONE_NAME, IDLE_ROUTER = "secure member", "one name", "idle router"

ATTEMPTS, ATTEMPT_SECONDS = 1000, 10
RUNS = 100
LOOKUPS = 200


def instance_counts(settings: Settings) -> dict[str, int]:
    return {FEW: max(1, settings.hosts // 4), MANY: settings.hosts}


def secure_window(settings: Settings) -> float:
    """Return the seconds during which a secure cluster's traffic is counted."""
    return 6 * settings.idle_s


def name_hosts(settings: Settings) -> int:
    """Return the number of synthetic hosts that share one name."""
    return 25 * settings.hosts


def router_members(settings: Settings) -> int:
    """Return the number of synthetic members that the idle router has."""
    return 100 * settings.hosts


def files(run: Run) -> dict[str, str]:
    """Return the section, by file name."""
    results = run.results
    settings = run.settings
    few, many = instance_counts(settings).values()

    def row(label: str, name: str, digits: int) -> list[str]:
        return [label, spread(results.get(NAME, name, OWN), digits)]

    packets = [
        row(f"{ATTEMPTS:,} refused connects", CONNECTS, 0),
        row(f"{ATTEMPTS:,} datagrams from one socket", DATAGRAMS, 0),
        row(f"{ATTEMPTS:,} datagrams, each from a new socket", SOCKETS, 0),
        row(f"each of {RUNS} unnamed `run`s in a row", UNNAMED, 0),
        row("one idle second", IDLE, 0),
    ]
    costs = [
        row(f"looking up `instances.NAME` with {few} instances (ms)", FEW, 2),
        row(f"… with {many} instances (ms)", MANY, 2),
        row(f"writing one name of {name_hosts(settings):,} synthetic hosts (s)", ONE_NAME, 2),
        row(f"an idle router with {router_members(settings):,} synthetic members (% of a core)", IDLE_ROUTER, 1),
    ]
    text = f"""
## A large cluster

This section measures what ordinary events cost a cluster of {settings.hosts} real switches. Only the lookups have
several rounds.

{made(run, "make bench WHAT=fleet")}

{table(["event", "packets of all hosts"], packets)}

The connects and datagrams go to a [closed port](../guides/clusters.md#closed-ports) of a name that runs on every
host. The idle traffic is subtracted. It varies, so a total can be off by a few hundred.

{table(["work of one switch", "processor time"], costs)}

In the *synthetic* rows, only one switch is real, and one process plays the other members.

The average member of an idle secure cluster sends {spread(results.get(NAME, SECURE, OWN), 1)} kB a second.

{gaps(results)}
"""
    return {PERFORMANCE: reflow(text) + "\n"}
