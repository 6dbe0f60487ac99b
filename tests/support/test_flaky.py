"""What `--flaky` lets off and what not, by made-up tests that fail once or always."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.tooling

TESTS = Path(__file__).parents[1]
#: `once` is true the first time that a test asks.
BEGINNING = """
import os, pathlib, pytest

def once(name):
    seen = pathlib.Path(__file__).with_suffix(f".{name}")
    return not seen.exists() and seen.touch() is None
"""
SOUND = "def test_sound(): pass"
FLAKY = "def test_flaky(): assert not once('flaky'), 'a busy machine'"
FIXTURE = """
@pytest.fixture
def late():
    yield
    assert not once('fixture')

def test_late(late): pass
"""
WRONG = "def test_wrong(): assert False"
CRASH = "def test_crash(): once('crash') and os._exit(1)"
SKIPPED = """
def test_skipped():
    assert not once('skipped')
    pytest.skip()
"""
FOUR = "@pytest.mark.parametrize('number', range(4))\ndef test_four(number): assert not once(number)"


def run(folder: Path, files: dict[str, tuple[str, ...]], *options: str) -> tuple[int, list[str], str, str]:
    """pytest's exit code, the tests that it lists as flaky, its last line, and what build/flaky.txt says."""
    (folder / "pytest.ini").write_text("[pytest]\naddopts = -ra --import-mode=importlib\nmarkers = security\n")
    for name, tests in files.items():
        path = folder / "tests" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("\n".join([BEGINNING, *tests]))
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST")}
    environment |= {"PYTHONPATH": str(TESTS), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}  # no plugins: it starts sooner
    plugins = ["-p", "support.flaky", "-p", "support.guards"]
    command = [sys.executable, "-m", "pytest", *plugins, "--flaky=build/flaky.txt", "--color=no", *options]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True)
    listed = re.findall("^FLAKY (.*)$", done.stdout, re.MULTILINE)
    return done.returncode, listed, done.stdout.splitlines()[-1], (folder / "build/flaky.txt").read_text()


@pytest.mark.parametrize("options", [(), ("-p", "xdist", "-n2")], ids=["one process", "two processes"])
def test_a_test_that_passes_alone_is_listed_and_counts_as_passed(tmp_path: Path, options: tuple[str, ...]) -> None:
    code, listed, last, kept = run(tmp_path, {"test_a.py": (SOUND, FLAKY, FIXTURE)}, *options)
    assert (code, listed) == (0, ["tests/test_a.py::test_flaky", "tests/test_a.py::test_late"])
    assert re.search(r"= 3 passed in ", last)
    assert all(f"FLAKY {test}\n" in kept for test in listed)
    assert "a busy machine" in kept


def test_real_failures_and_those_of_security_stay(tmp_path: Path) -> None:
    files = {"test_a.py": (SOUND, FLAKY, WRONG, SKIPPED), "system/security/test_b.py": (SOUND, FLAKY)}
    code, listed, last, _ = run(tmp_path, files)
    assert (code, listed) == (1, ["tests/test_a.py::test_flaky"])
    assert re.search(r"= 3 failed, 3 passed in ", last)


def test_no_security_test_is_retried(tmp_path: Path) -> None:
    folders = ("hostile", "sandbox", "secure", "policy", "grants")
    files = {f"system/{folder}/test_b.py": (FLAKY,) for folder in folders}
    files["test_a.py"] = (FLAKY,)
    files["test_marked.py"] = ("@pytest.mark.security", FLAKY, "@pytest.mark.security", CRASH)
    code, listed, last, _ = run(tmp_path, files, "-p", "xdist", "-n1")
    assert (code, listed) == (1, ["tests/test_a.py::test_flaky"])
    assert re.search(r"= 7 failed, 1 passed in ", last)


def test_four_are_too_many(tmp_path: Path) -> None:
    code, listed, last, kept = run(tmp_path, {"test_a.py": (SOUND, FOUR)})
    assert (code, listed, kept) == (1, [], "")
    assert re.search(r"= 4 failed, 1 passed in ", last)


def test_what_has_not_run_has_not_passed(tmp_path: Path) -> None:
    assert run(tmp_path, {"test_a.py": (FLAKY, SOUND)}, "--exitfirst")[:2] == (1, [])
