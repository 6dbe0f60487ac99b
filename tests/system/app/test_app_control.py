"""A program with an allow list can look at an application, but cannot control it."""

import json
import os
import shutil
import signal
from pathlib import Path

import pytest

from system.app.fixtures import folder_on, own_host

__all__ = ["folder_on", "own_host"]

pytestmark = pytest.mark.slow
REQUESTS = (
    {"op": "down", "keys": None, "timeout": 0},
    {"op": "down", "keys": ["web"], "timeout": 0},
    {"op": "input", "text": "x\n"},
    {"op": "hold"},
    {"op": "watch", "follow": 5},
)


@pytest.mark.security
def test_only_unconfined_programs_control_an_application(own_host, folder_on, python):
    shop = folder_on(own_host, "shop", '[web]\nrun = "SERVE 8000"')
    shop.app("up", "-d")
    pid = shop.ps()["web"]["pid"]
    run = [str(own_host._command(own_host.mode.program_owner)), "run"]
    confined = [*run, "--egress-allow", "none", "--"]
    script = shutil.copy(Path(__file__).parent / "src/ask_runner.py", own_host.base)
    [state] = own_host.work.glob(".local/state/appswitch/apps/*/shop")

    def ask_runner(under, *requests):
        argv = [*under, python, "-S", script, str(state), *map(json.dumps, requests)]
        program = own_host.start(argv, "ask", own_host.mode.program_owner)
        assert program.wait() == 0, program
        return program.output().split()

    assert ask_runner(confined, *REQUESTS) == ["refused"] * 4 + ["status"]
    assert ask_runner([*run, "--generator", "ptrace", *confined[2:]], REQUESTS[0]) == ["refused"]
    assert ask_runner([*run, "--"], {"op": "hold"}) == ["status"]
    assert "may only read" in shop.app("focus", under=confined, status=1).stderr
    assert "run it outside" in shop.app("restart", under=confined, status=1).stderr
    stop = own_host.start([*confined, run[0], "stop", "shop"], "stop", own_host.mode.program_owner)
    assert (stop.wait(), "may only read" in stop.errors()) == (1, True)
    assert "ready" in shop.app("ps", under=confined).stdout

    os.kill(shop.runner(), signal.SIGKILL)  # `down` would now signal the parts itself
    shop.wait_state("web", "orphaned")
    assert "cannot control an application" in shop.app("down", under=confined, status=1).stderr
    assert shop.parts_left() == [pid]
    shop.app("up", "-d")
    shop.app("down", under=[*run, "--"])
    assert not shop.parts_left()
