"""The processes that serve programs beside the switch run out of descriptors for a while."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from appswitch.linux.process import procfs
from support import modes
from support.program import wait_until
from support.shortage import without_descriptors
from support.switch import pids_with_environment
from system.app.folders import Folder
from system.generators.under import tracer_of

pytestmark = [pytest.mark.extended, pytest.mark.parametrize("mode", modes.possible()[-1:], ids=str, indirect=True)]


def processes_named(switch, name):
    pids = pids_with_environment(f"APPSWITCH_RUN_DIR={switch.run_dir}")
    return [pid for pid in pids if procfs.read_text(f"/proc/{pid}/comm") == f"{name}\n"]


def await_pause(pid):
    """Wait until a process sleeps between two checks for free descriptors."""
    wait_until(lambda: "nanosleep" in Path(f"/proc/{pid}/wchan").read_text(), lambda: f"process {pid} to pause")


def test_calls_wait_for_a_tracer(own_actor):
    program = own_actor("db", options=["--generator=ptrace"])
    program("listener = listen(80); client = call('127.0.0.1', 80)")
    with without_descriptors(tracer := tracer_of(program.pid)):
        program.begin("take(listener)[0].getsockname()[1]")
        await_pause(tracer)
    assert program.end() == 80


def test_up_waits_for_the_standby(switch, own_actor):
    own_actor("db")("greet(listen(80), 'hello')")
    switch.cli("down", "--force")
    [standby] = wait_until(lambda: processes_named(switch, "appswitch-stby"), lambda: "the standby")
    wait_until(lambda: "poll" in Path(f"/proc/{standby}/wchan").read_text(), lambda: "the standby's loop")
    with ThreadPoolExecutor() as pool, without_descriptors(standby):
        up = pool.submit(switch.up)
        await_pause(standby)
    up.result()
    assert own_actor()("outcome('db', 80)") == "hello"


def test_a_runner_restarts_a_part_afterwards(switch, python):
    with closing(Folder(switch, python, "shop", '[web]\nrun = "SERVE 5000"\nrestart = "always"')) as shop:
        shop.app("up", "-d")
        with without_descriptors(runner := shop.runner()):
            for pid in shop.parts_left():
                os.kill(pid, signal.SIGKILL)
            await_pause(runner)
        wait_until(lambda: shop.events("listening") == ["web"] * 2, lambda: f"the restart: {shop.ps()}")
