"""The machine that all checks share."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from external.distro import emulator
from external.distro.disk import SOURCES
from external.distro.machine import RUNNING, Machine
from external.distro.users import FOLDER
from external.programs.pages import ROOT


@pytest.fixture(scope="session")
def booted() -> Iterator[Machine]:
    """Boot the machine, unless the environment names one that is already running."""
    if folder := os.environ.get(RUNNING):
        yield Machine(Path(folder))
    else:
        with emulator.booted() as machine:
            yield machine


@pytest.fixture
def machine(booted: Machine) -> Iterator[Machine]:
    """Return the machine. After a failure, pytest shows the end of its journal, which has AppArmor's denials too."""
    yield booted
    print(booted("journalctl --lines 60", None))


@pytest.fixture(scope="module")
def programs(booted: Machine) -> Iterator[None]:
    """Copy the programs that make and answer attempts to the machine."""
    shared = ROOT / "tests/system/sandbox/src"
    for path in [*(SOURCES / "claims").iterdir(), shared / "attempts.py", shared / "leave_behind.py"]:
        booted.write(f"{FOLDER}/{path.name}", path.read_text())
    yield
    booted(f"rm -r {FOLDER}")
