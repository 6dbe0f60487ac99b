"""Every test belongs to .ci/run or to `make check-release`, judged by the commands that make would run."""

import json
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from kernels.plan import PARTS
from release.checks import CHECKOUT, Check, all_checks, makefiles
from release.results import PERIODIC_RESULTS

from support import needs

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

#: Targets that build, generate or measure something, or only repeat the tests of others.
NOT_CHECKS = re.compile(
    "help|clean|venv|bpf|lock|image|packages|generate|bench|coverage|test-unit|check|check.example|check-release"
)


def ci_checks() -> list[Check]:
    script = (CHECKOUT / ".ci/run").read_text()
    targets = re.findall(r"\bpart ([a-z-]+) \|\|", script) + re.findall("for target in (.*);", script)[0].split()
    if "test-bare" in targets:
        targets += ["demo", "test"]
    return [Check(target, target=target) for target in targets]


def script_of(check: Check) -> str:
    return subprocess.check_output([*check.command, "--dry-run"], cwd=CHECKOUT, env={"PATH": needs.PATH}, text=True)


def pytest_commands(script: str) -> list[list[str]]:
    """Return the arguments of each pytest that runs tests."""
    lines = re.findall(r"-m pytest ([^|;&\n]*)", script.replace("\\\n", " "))
    return [shlex.split(line) for line in lines if "--collect-only" not in line]


@pytest.fixture(scope="module")
def commands() -> list[list[str]]:
    """Return the arguments of each pytest that CI or a release check runs."""
    return pytest_commands("\n".join([*PARTS.values(), *map(script_of, (*ci_checks(), *all_checks()))]))


def paths_in(arguments: list[str]) -> list[str]:
    return [word for word in arguments if word.startswith("tests/")]


def test_every_target_that_checks_something_is_run():
    targets = set(re.findall(r"(?m)^((?:check\.)?[a-z-]+):", makefiles()))
    left_out = targets - {check.target or f"check.{check.job}" for check in (*ci_checks(), *all_checks())}
    assert [target for target in left_out if not NOT_CHECKS.fullmatch(target)] == []


def test_every_recorded_result_belongs_to_a_periodic_check():
    recorded = json.loads((CHECKOUT / PERIODIC_RESULTS).read_text())
    assert recorded.keys() <= {check.name for check in all_checks() if check.is_periodic}


@pytest.mark.parametrize("target", ["check", "bench", "generate"])
def test_a_target_lists_its_jobs_and_runs_none_if_one_is_unknown(target):
    def make(what):
        command = ["make", "--no-print-directory", target, f"WHAT={what}"]
        return subprocess.run(command, cwd=CHECKOUT, env={"PATH": needs.PATH}, capture_output=True, text=True)

    jobs = re.findall(rf"(?m)^## (.*)\n{target}\.([a-z-]+):", makefiles())
    listing = make("help")
    assert listing.returncode == 0
    assert [line.split(maxsplit=1) for line in listing.stdout.splitlines()] == [[name, text] for text, name in jobs]
    refused = make(f"{jobs[0][1]} unknown")
    assert (refused.returncode, refused.stdout) == (2, listing.stdout)
    assert "choose among the jobs above" in refused.stderr


def test_no_two_checks_share_a_result():
    assert len({check.name for check in all_checks()}) == len(all_checks())


def test_every_file_that_pytest_does_not_find_is_run_in_full(commands):
    """Folders named src are exempt, because they hold the programs that tests start."""
    filters = ("-k", "-m", "--one-mode", "--deselect", "--ignore")
    unfiltered = [arguments for arguments in commands if not any(word.startswith(filters) for word in arguments)]
    named = {file for arguments in unfiltered for pattern in paths_in(arguments) for file in CHECKOUT.glob(pattern)}
    files = {
        file
        for file in CHECKOUT.glob("tests/**/*.py")
        if not file.name.startswith("test_")
        and "src" not in file.relative_to(CHECKOUT).parts
        and re.search(r"(?m)^(def test_|class Test|Test\w+ =)", file.read_text())
    }
    assert files
    assert files - named == set()


@pytest.mark.extended
def test_every_test_that_pytest_finds_is_run_in_every_mode(commands):
    tiers = [arguments for arguments in commands if not paths_in(arguments)]
    argv = [sys.executable, Path(__file__).with_name("src") / "collect.py"]
    output = subprocess.check_output(argv, input=json.dumps([["-k", "test_"], *tiers]), cwd=CHECKOUT, text=True)
    everything, *selections = json.loads(output)
    assert set(everything) == set().union(*selections)
