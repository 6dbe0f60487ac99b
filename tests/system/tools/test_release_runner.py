"""`make check-release`, tried with made-up checks in a repository of its own."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from release.checks import CHECKOUT, Check
from release.results import PERIODIC_RESULTS
from release.runner import may_start

from support import needs
from support.modes import MYSELF
from support.program import Program, wait_until

pytestmark = [pytest.mark.tooling, pytest.mark.skipif(MYSELF.uid != 0, reason="the release checks need root")]

SOURCES = Path(__file__).with_name("src")
ENVIRONMENT = {
    "PATH": needs.PATH,
    "PYTHONPATH": str(CHECKOUT / "tools"),
    "INTERPRETER": sys.executable,
    "SCRIPT": str(SOURCES / "sample_checks.py"),
    "TESTS": str(CHECKOUT / "tests"),
}


class Repository:
    def __init__(self, path: Path) -> None:
        self.path, self.build = path, path / "build"
        self.runs: list[Program] = []
        self.build.mkdir()
        (path / "docs/results").mkdir(parents=True)
        (path / "docs/results/performance.md").touch()
        (path / "code").write_text("original\n")
        (path / ".gitignore").write_text("build\n")
        shutil.copy(SOURCES / "sample_checks.mk", path / "Makefile")
        self._git("init", "--quiet")
        self.first_commit = self.commit()

    def _git(self, *words: str) -> str:
        command = [needs.need("git"), "-c", "user.name=Test", "-c", "user.email=test@example.invalid", *words]
        return subprocess.check_output(command, cwd=self.path, env=ENVIRONMENT, text=True)

    def commit(self) -> str:
        self._git("add", ".")
        self._git("commit", "--message=Change")
        return self._git("rev-parse", "HEAD")[:8]

    def record(self, **results: tuple[str, str, int]) -> None:
        """Give these parts of the check `sleeps` an earlier outcome, with its date and its seconds."""
        stored = {
            f"sleeps/{part}": {"outcome": outcome, "commit": "earlier", "date": date, "seconds": seconds}
            for part, (outcome, date, seconds) in results.items()
        }
        (self.path / PERIODIC_RESULTS).write_text(json.dumps(stored))

    def start(self, checks: str, *variables: str) -> Program:
        argv, label = ["make", "check-release", f"CHECKS={checks}", *variables], str(len(self.runs))
        run = Program(argv, directory=self.build, label=label, person=MYSELF, env=ENVIRONMENT, cwd=self.path)
        self.runs.append(run)
        return run

    def check(self, checks: str, *variables: str, succeeds: bool = True) -> str:
        run = self.start(checks, *variables)
        assert (run.wait() == 0) == succeeds, str(run)
        assert "Traceback" not in run.errors()
        return run.output() + run.errors()


@pytest.fixture
def repository(tmp_path):
    made = Repository(tmp_path)
    yield made
    for run in made.runs:
        run.stop()


def started(output: str) -> list[str]:
    return re.findall(r"(\S+): started", output)


def row(output: str, name: str) -> list[str]:
    """Return a check's result and commit."""
    [line] = re.findall(rf"(?m)^{name}  .*", output)
    return re.split("  +", line)[1:3]


def test_it_continues_after_a_failure_and_repeats_only_that(repository):
    output = repository.check("fails passes", succeeds=False)
    assert row(output, "fails") == ["FAILED", repository.first_commit]
    assert row(output, "passes") == ["passed", repository.first_commit]
    assert row(output, "hangs") == ["not run"]
    assert "the cause" in (repository.build / "release/fails.log").read_text()
    assert started(repository.check("fails passes", succeeds=False)) == ["fails"]
    assert started(repository.check("fails passes --again --without fails")) == ["passes"]
    assert "there is no check 'pass'" in repository.check("pass", succeeds=False)


def test_a_skipped_test_has_not_passed(repository):
    assert row(repository.check("skips", succeeds=False), "skips")[0] == "1 SKIPPED"


def test_the_callers_variables_cannot_narrow_a_check(repository):
    assert row(repository.check("passes", "PYTEST_ARGS=-k one"), "passes")[0] == "passed"


@pytest.mark.parametrize("file", ["code", "untracked"])
def test_a_result_counts_only_for_its_commit(repository, file):
    assert "docs/results/performance.md" in repository.check("passes")
    repository.commit()
    assert started(output := repository.check("passes")) == []
    assert "1 of the gate's 4 checks have passed" in output
    (repository.path / file).write_text("changed")
    for _ in range(2):
        assert started(output := repository.check("passes")) == ["passes"]
        assert row(output, "passes") == ["passed", f"{repository.first_commit}-dirty"]
        assert "0 of the gate's 4" in output
    edited = repository.commit()
    assert "0 of the gate's 4" in repository.check("--list")
    assert row(repository.check("passes"), "passes") == ["passed", edited]


def test_an_edit_during_a_check_voids_its_result(repository):
    assert row(repository.check("edits", succeeds=False), "edits")[0] == "passed, but the code changed meanwhile"


def test_periodic_checks_are_outside_the_gate_and_keep_a_dated_result(repository):
    assert started(repository.check("--without edits", succeeds=False)) == ["fails", "skips", "passes"]
    os.mkfifo(repository.build / "pipe")
    assert started(repository.check("periodic --without hangs --jobs 2")) == ["pipe/reader", "pipe/writer"]
    shutil.rmtree(repository.build / "release")
    listing = repository.check("--list")
    assert re.search(rf"(?m)^pipe/reader +passed +{repository.first_commit} +\d{{4}}-\d\d-\d\d", listing)
    assert row(listing, "passes") == ["not run"]


def test_the_oldest_checks_run_first_if_their_last_run_fits(repository):
    repository.record(
        recent=("passed", "2001-03-01", 1),
        old=("FAILED", "2001-02-01", 1),
        long=("passed", "2001-01-01", 3600),
        interrupted=("unfinished", "2001-04-01", 1),
    )
    sleepers = "SLEEPERS=recent:0 old:0 long:0 interrupted:0 new:0"
    output = repository.check("--oldest 30", sleepers)
    assert started(output) == ["sleeps/interrupted", "sleeps/new", "sleeps/old", "sleeps/recent"]
    assert "no time for these checks, oldest first: sleeps/long\n" in output
    assert row(output, "sleeps/long") == ["passed", "earlier"]
    assert started(repository.check("--oldest 90", sleepers)) == ["sleeps/long"]


def test_no_check_starts_once_the_time_is_up_but_a_running_one_ends(repository):
    repository.record(first=("passed", "2001-01-01", 0), second=("passed", "2001-02-01", 0))
    output = repository.check("--oldest 0.02", "SLEEPERS=second:0 first:1.5")
    assert started(output) == ["sleeps/first"]
    assert row(output, "sleeps/first") == ["passed", repository.first_commit]


def test_a_failure_among_the_oldest_checks_fails_the_command(repository):
    output = repository.check("--oldest 30", "SLEEPERS=broken:never works:0", succeeds=False)
    assert started(output) == ["sleeps/broken", "sleeps/works"]
    for minutes in ("0", "soon", "nan"):
        assert "not a positive number of minutes" in repository.check(f"--oldest {minutes}", succeeds=False)


@pytest.mark.parametrize(
    ("send", "number"),
    [(os.killpg, signal.SIGINT), (os.killpg, signal.SIGKILL), (os.kill, signal.SIGKILL)],
    ids=["ctrl-c", "kill-all", "kill-make"],
)
def test_an_interrupted_run_leaves_nothing_behind_and_resumes(repository, send, number):
    run, pid_file = repository.start("passes hangs"), repository.build / "daemon"
    daemon = int(wait_until(lambda: pid_file.exists() and pid_file.read_text(), lambda: str(run)))
    send(run.pid, number)
    assert run.wait() != 0
    assert row(repository.check("--list"), "hangs")[0] == "unfinished"
    assert started(repository.check("passes hangs")) == ["hangs"]
    assert not Path(f"/proc/{daemon}").exists()
    assert (repository.build / "cleaned").exists()


def test_only_parallel_checks_run_side_by_side(repository):
    os.mkfifo(repository.build / "pipe")  # neither end opens without the other
    assert started(repository.check("pipe --jobs 2")) == ["pipe/reader", "pipe/writer"]
    light, heavy = Check("light", is_parallel=True), Check("heavy")
    assert not may_start(heavy, [light], jobs=2)
    assert not may_start(light, [heavy], jobs=2)
    assert not may_start(light, [light, light], jobs=2)
