"""`stop` ends a program's whole process tree, and lets a server end its own workers."""

import os
import signal

import pytest

from appswitch.linux.process.program_processes import ProcessInfo
from appswitch.switch.supervisor.programs.stop_order import next_targets
from support.program import wait_until
from support.switch import Switch
from system.health.pools import Start, restart

CHILD = "sh -c 'echo ready; exec sleep 600'"


@pytest.mark.parametrize(
    "script",
    [
        pytest.param(f"(setsid sleep 600 &); ({CHILD}; :) | cat; :", id="wrappers and a daemon"),
        pytest.param(f"unshare --user --net {CHILD}; :", id="nested namespace"),
    ],
)
def test_processes_left_by_a_wrapper_are_ended(shared: Switch, script: str) -> None:
    program = shared.run(["sh", "-c", script], name="wrapped")
    program.wait_output("ready")
    os.killpg(program.pid, signal.SIGSTOP)
    assert [row["state"] for row in shared.cli("stop", "wrapped", "--timeout=10m", "-o", "json")] == ["ended"]


def test_a_wrapper_that_keeps_the_signal_to_itself_is_bypassed(shared: Switch) -> None:
    program = shared.run(["sh", "-c", f"trap 'exit 7' TERM; {CHILD}"], name="trapping")
    program.wait_output("ready")
    shared.control("stop", "trapping", "--drain=0", "--timeout=0.2")
    assert program.wait() == 7


def test_a_server_gets_one_signal_and_its_workers_none_while_it_runs(switch: Switch, own_actor: Start) -> None:
    server = own_actor("master")
    server("import signal, subprocess\nif not (worker := os.fork()): signal.pause()")
    server("got = []; signal.signal(signal.SIGTERM, lambda *_: got.append(1))")
    server("helper = subprocess.Popen(['sleep', '600'])")
    switch.control("stop", "master", "--drain=0", "--timeout=0.2", status=1)
    assert server("helper.wait()") == -signal.SIGTERM  # so the grace period is over
    restart(switch, "supervisor")
    assert server("[got, os.waitpid(worker, os.WNOHANG)[0]]") == [[1], 0]
    server.program.kill()
    wait_until(lambda: not switch.ask("ps"), lambda: "the next supervisor to end the orphaned worker")


def test_daemons_wait_their_turn_and_cleanup_commands_are_spared() -> None:
    first, daemon, cleanup = tree = [
        ProcessInfo(pid, 0, parent, pid, 1, False, False) for pid, parent in ((10, 1), (11, 1), (12, 10))
    ]
    original = [first.key, daemon.key]
    assert next_targets(tree, 10, original, [], overdue=False) == [first]
    assert next_targets(tree, 10, original, [first.key], overdue=True) == [daemon]
    assert next_targets(tree[1:], 10, original, [first.key], overdue=False) == [daemon, cleanup]
