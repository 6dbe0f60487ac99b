"""Measures what the pytest plugin adds to a run and to each test: `python -m bench.features.testing`.

Each figure is the median of the rounds. The exit code is 1 if the plugin adds more than 5 ms to a test. The last
variant exceeds that, and is only reported: each of its tests changes the allow list, and waits until the manager, the
supervisor, the worker and the relay have applied the change.
"""

import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import NamedTuple

from ..harness import machine

ROUNDS, TESTS, LIMIT_MS = 3, 500, 5.0

#: Times the tests from the end of the first one, which starts the session's fixtures, to the start of the last.
CONFTEST = """
import pathlib, time

starts = []

def pytest_runtest_logstart():
    starts.append(time.perf_counter())

def pytest_sessionfinish():
    pathlib.Path("seconds").write_text(str((starts[-1] - starts[1]) / (len(starts) - 2)))
"""


class Variant(NamedTuple):
    """`test` is the source of a pair of tests, with {0} for its number."""

    label: str
    options: tuple[str, ...]
    test: str = "def test_a{0}(): pass\ndef test_b{0}(): pass"


WITH_FIXTURE = "def test_a{0}(appswitch): pass\ndef test_b{0}(appswitch): pass"
WITH_MARKER = "@pytest.mark.appswitch(allow=['example.com'])\ndef test_a{0}(): pass\ndef test_b{0}(): pass"
VARIANTS = (
    Variant("without the plugin", ("-p", "no:appswitch")),
    Variant("unused", ()),
    Variant("the fixture alone", (), WITH_FIXTURE),
    Variant("--appswitch", ("--appswitch",)),
    Variant("--appswitch and the fixture", ("--appswitch",), WITH_FIXTURE),
    Variant("--appswitch, and a marker on every other test", ("--appswitch",), WITH_MARKER),
)


def measure(variant: Variant, folder: Path) -> tuple[float, float]:
    """Return the milliseconds of one test, and those of the run without its tests."""
    folder.mkdir(exist_ok=True)
    (folder / "conftest.py").write_text(CONFTEST)
    (folder / "test_it.py").write_text("\n".join(["import pytest", *map(variant.test.format, range(TESTS // 2))]))
    started = time.perf_counter()
    argv = [sys.executable, "-m", "pytest", "-q", *variant.options]
    subprocess.run(argv, cwd=folder, check=True, stdout=subprocess.DEVNULL)
    total, each = time.perf_counter() - started, float((folder / "seconds").read_text())
    return each * 1000, (total - each * TESTS) * 1000


def main() -> int:
    print(", ".join(machine.describe().values()))
    with tempfile.TemporaryDirectory() as folder:
        rounds = [
            [measure(variant, Path(folder, str(number))) for number, variant in enumerate(VARIANTS)]
            for _ in range(ROUNDS)
        ]
    medians = [[median(values) for values in zip(*results, strict=True)] for results in zip(*rounds, strict=True)]
    base_test, base_run = medians[0]
    print("| | each test | added to a test | added to the run |\n|---|---|---|---|")
    for variant, (test, run) in zip(VARIANTS, medians, strict=True):
        print(f"| {variant.label} | {test:.2f} ms | {test - base_test:.2f} ms | {run - base_run:.0f} ms |")
    return int(any(test - base_test > LIMIT_MS for test, _ in medians[:-1]))


if __name__ == "__main__":
    sys.exit(main())
