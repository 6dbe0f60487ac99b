"""One real program in each situation of `make check WHAT=compat`, and the rules by which its report judges them."""

from pathlib import Path

import pytest

from external.compat.lanes import ONE_HOST
from external.compat.situations.causes import CAUSES
from external.compat.situations.programs import TRIALS
from external.compat.situations.report import markdown, unexplained
from external.compat.situations.stages import perform
from external.compat.situations.trial import (
    QUICK_REFUSAL,
    REFUSING_INSTANCE,
    SLOW_RECEIVER,
    THREE_HOSTS,
    Outcome,
    Situation,
    Trial,
)
from support import modes
from support.needs import need

pytestmark = pytest.mark.slow


def find(program: str, situation: Situation) -> Trial:
    [found] = [trial for trial in TRIALS if (trial.program, trial.situation) == (program, situation)]
    return found


def failures(trial: Trial, lane: str, runs: int, tools: Path) -> tuple[str, ...]:
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    [outcome] = perform([trial], lane, tools, runs)
    return outcome.failures


def test_a_slow_download_through_stunnel_is_complete(tmp_path: Path) -> None:
    need("stunnel4")
    need("curl")
    assert not failures(find("stunnel", SLOW_RECEIVER), ONE_HOST, 1, tmp_path)


def test_ssh_shows_the_refusal_of_a_server_that_closes_at_once(tmp_path: Path) -> None:
    need("ssh")
    assert not failures(find("OpenSSH", QUICK_REFUSAL), ONE_HOST, 20, tmp_path)


@pytest.mark.extended
def test_the_first_connect_of_openldap_survives_a_refusing_instance(tmp_path: Path) -> None:
    need("ldapwhoami")
    assert not failures(find("OpenLDAP", REFUSING_INSTANCE), THREE_HOSTS, 2, tmp_path)


@pytest.mark.extended
def test_a_run_that_never_meets_the_failed_instance_does_not_pass(tmp_path: Path) -> None:
    idle = Trial("idle", (), REFUSING_INSTANCE, lambda scene: "")
    assert failures(idle, THREE_HOSTS, 1, tmp_path) == ("it never tried the failed instance",)


@pytest.mark.parametrize(
    ("program", "counts", "cell", "is_error"),
    [
        ("curl", (0, 0, 0), "0 / 0 / 0", False),
        ("curl", (2, 1, 2), "2 / 1 / 2", False),
        ("curl", (0, 0, 1), "**0 / 0 / 1**", True),
        ("curl", (5, 5, 5), "5 / 5 / 5", True),
        ("Dart", (1, 3, 0), "**1 / 3 / 0** [1]", False),
    ],
)
def test_more_failures_than_natively_need_a_cause(
    program: str, counts: tuple[int, ...], cell: str, is_error: bool
) -> None:
    trial = find(program, QUICK_REFUSAL)
    lanes = zip(QUICK_REFUSAL.lanes, counts, strict=True)
    outcomes = {trial: {lane: Outcome(trial, lane, 5, ("reset",) * count) for lane, count in lanes}}
    text = markdown(outcomes, {trial.packages[0]: "1.2"}, "Run on commit abc.")
    assert f"| {program} | 1.2 | {cell} |" in text
    assert bool(unexplained(outcomes)) == (f"\n- {program}, quick refusal" in text) == is_error


def test_every_cause_names_trials_that_exist() -> None:
    named = {(program, cause.situation) for cause in CAUSES for program in cause.programs}
    assert named <= {(trial.program, trial.situation) for trial in TRIALS}
