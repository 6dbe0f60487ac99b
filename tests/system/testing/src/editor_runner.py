"""Stands in for an editor's runner: it consumes a list of tests, and calls pytest with itself as a plugin."""

import sys
from pathlib import Path

import pytest


def pytest_runtest_logreport(report):
    if report.when == "call":
        print("the editor sees:", report.outcome)


if __name__ == "__main__":
    selection = Path("selected.txt")
    tests = selection.read_text().split()
    selection.unlink()
    code = pytest.main(["-p", "editor_runner", *sys.argv[1:], *tests])
    print("pytest has returned", int(code))
