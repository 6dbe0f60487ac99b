"""Tests that run in the machine, and start programs which have AppArmor profiles."""

import signal
import time
from pathlib import Path

import pytest

from appswitch.testing import Network, RunningProgram, SwitchError


def start(network: Network, name: str) -> RunningProgram:
    """Start the program, and wait until it has the profile of the same name."""
    program = network.start([name, "9999"], name=name, ready="start")
    while not Path(f"/proc/{program.pid}/attr/current").read_text().startswith(name):
        time.sleep(0.05)
    return program


def test_confined(appswitch: Network) -> None:
    program = start(appswitch, "confined-sleep")
    program.stop()
    assert program.returncode == -signal.SIGTERM
    start(appswitch, "confined-sleep")  # the fixture ends this one


def test_deaf() -> None:
    with pytest.raises(SwitchError, match="denied by AppArmor"), Network() as network:
        start(network, "deaf-sleep")
