"""Runs trials in all their lanes, and prints each outcome."""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .report import Outcomes
from .stages import build, perform
from .trial import SITUATIONS, Outcome, Situation, Trial

PACKAGES = ("deb:iptables", "deb:nftables")
"""What the stages need themselves."""


def survey(trials: Sequence[Trial], tools: Path, jobs: int, *, quick: bool) -> Outcomes:
    """Return the outcomes. `jobs` stages run at the same time, and `quick` leaves a quarter of the runs."""
    build(trials, tools)
    outcomes: dict[Trial, dict[str, Outcome]] = {trial: {} for trial in trials}

    def run_stage(situation: Situation, lane: str) -> None:
        runs = max(1, situation.runs // 4) if quick else situation.runs
        for outcome in perform([trial for trial in trials if trial.situation is situation], lane, tools, runs):
            outcomes[outcome.trial][lane] = outcome
            counted = f"{len(outcome.failures)} of {runs} failed"
            print(" | ".join([outcome.trial.program, situation.name, lane, counted, *outcome.failures[:1]]), flush=True)

    wanted = [situation for situation in SITUATIONS if any(trial.situation is situation for trial in trials)]
    with ThreadPoolExecutor(jobs) as pool:
        for stage in [pool.submit(run_stage, situation, lane) for situation in wanted for lane in situation.lanes]:
            stage.result()
    return outcomes
