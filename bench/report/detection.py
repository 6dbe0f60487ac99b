"""Renders the section of docs/results/performance.md on failure detection and false alarms."""

from ..harness.lab import Settings
from ..harness.paths import PERFORMANCE
from ..harness.record import Run
from .tables import gaps, made, reflow, spread, table

NAME = CASE = "detection"
SUSPECT, FAILED, LEFT, RECOVERED, ISOLATED = "suspect", "failed", "left", "recovered", "isolated"
CLUSTERS = 4
"""The number of clusters that run at the same time. They mostly wait for timers."""

#: The label of each row, by case and figure.
TIMES = {
    ("kill", FAILED): "a host is killed",
    ("kill-local", FAILED): "… with `--timings local`",
    ("kill-wan", FAILED): "… with `--timings wan`",
    ("down", LEFT): "a host runs `appswitch down`: until all others mark it as left",
    ("hang", FAILED): "a host hangs",
    ("hang", RECOVERED): "… and resumes: until all others mark it as alive",
    ("no-input", FAILED): "a host loses all incoming packets",
    ("no-input", ISOLATED): "… until that host marks all others as failed",
    ("no-output", FAILED): "a host loses all outgoing packets",
    ("no-output", ISOLATED): "… until that host marks all others as failed",
    ("split", FAILED): "a partition: until two hosts mark the other three as failed",
    ("split", RECOVERED): "… and heals: until they mark them as alive",
}
#: The label of each case in which no host has failed.
ALARMS = {
    "short-hang": "a host hangs once for 2 s",
    "slow": "packets to a host are 50 to 150 ms late",
    "slower": "packets to a host are 400 to 800 ms late",
    "loss": "all hosts lose 30 % of their packets",
    "one-pair": "one host receives nothing from one other",
}


def runs(settings: Settings) -> int:
    """Return how often each case runs."""
    return min(settings.rounds, settings.deaths)


def window(settings: Settings) -> float:
    """Return the seconds during which false alarms are counted."""
    return 6 * settings.idle_s


def files(run: Run) -> dict[str, str]:
    """Return the section, by file name."""
    results = run.results
    times = [[label, spread(results.get(CASE, *key), 1)] for key, label in TIMES.items()]
    alarms = [
        [label, *(spread(results.get(CASE, case, state), 0) for state in (SUSPECT, FAILED))]
        for case, label in ALARMS.items()
    ]
    text = f"""
## Failure detection

The five hosts use the default `--timings lan`, and the time runs from the fault until all other hosts mark the host as
failed, unless the row says otherwise. [Clusters](../guides/clusters.md#failures) describes the effect on programs.

{made(run, "make bench WHAT=detection", runs(run.settings))}

{table(["fault", "seconds"], times)}

### False alarms

These are the numbers of times that any host marks another as suspect or as failed, within {window(run.settings):g} s.
A suspect host keeps its services.

{table(["fault", SUSPECT, FAILED], alarms)}

{gaps(results)}
"""
    return {PERFORMANCE: reflow(text) + "\n"}
