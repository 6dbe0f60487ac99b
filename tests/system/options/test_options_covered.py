"""Each command and option has an end-to-end test in CI. `covered.toml` names those tests."""

import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from appswitch.cli.main import COMMANDS
from appswitch.cli.parsing import help
from appswitch.cli.parsing.options import HELP, OUTPUT, RUN_DIR, SWITCH, all_options

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
TABLE = tomllib.loads(Path(__file__).with_name("covered.toml").read_text())
#: Maps each test's node ID to its entries, such as "ps --wide --watch".
COVERED = {
    f"tests/{file}::{test}": entries for file, tests in TABLE["tests"].items() for test, entries in tests.items()
}
IN_CI = "not extended and not tooling"
#: These have one definition for all commands, so each needs one test, as in "appswitch --output".
GLOBAL_OPTIONS = (HELP, OUTPUT, RUN_DIR, SWITCH)


def catalog() -> set[str]:
    """Return what needs a test, such as "ps" and "ps --wide". What all subcommands share counts for their parent."""
    found = {"appswitch", *(f"appswitch {option.name}" for option in GLOBAL_OPTIONS)}
    for command in map(help.load, COMMANDS):
        leaves = list(command.subcommands.values()) or [command]
        for leaf in leaves:
            found.add(leaf.name)
            for option in set(all_options(leaf.options)).difference(GLOBAL_OPTIONS):
                owner = command if len(leaves) > 1 and all(option in each.options for each in leaves) else leaf
                found |= {owner.name, f"{owner.name} {option.name}"}
    return found


def expand(entries: list[str]) -> set[str]:
    """Turn each entry such as "ps --wide --watch" into "ps", "ps --wide" and "ps --watch"."""
    found = set()
    for command, *options in (entry.split(" --") for entry in entries):
        found |= {command, *(f"{command} --{option}" for option in options)}
    return found


def test_each_command_and_option_has_a_test_or_a_reason():
    covered = expand([entry for entries in COVERED.values() for entry in entries])
    exempt = expand(list(TABLE["exempt"]))
    assert sorted(catalog() - covered - exempt) == [], "write an end-to-end test, and name it in covered.toml"
    assert sorted((covered | exempt) - catalog()) == [], "covered.toml names what does not exist"


def test_each_named_test_runs_in_ci():
    files = sorted({test.partition("::")[0] for test in COVERED})
    assert all(Path(file).match("test_*.py") for file in files)
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "--one-mode", "-m", IN_CI, *files]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    in_ci = {line.partition("[")[0] for line in done.stdout.splitlines()}
    assert sorted(COVERED.keys() - in_ci) == [], "covered.toml names tests that are extended, or do not exist"
