"""Programs that outlived their switch are named by the next one (unserved_programs.py)."""

import os
import select
import signal
from pathlib import Path
from typing import Any

import pytest

from appswitch.control import paths
from appswitch.control.paths import RunDir
from appswitch.switch import startup as daemon
from appswitch.switch.cleanup import remove_run_dir
from appswitch.switch.unserved_programs import match
from appswitch.table import store
from support import modes
from support.program import DEADLINE, wait_until
from support.switch import Switch, watch

pytestmark = pytest.mark.slow


def record(pid: int, vip: str = "100.64.0.1") -> dict[str, Any]:
    return {"pid": pid, "uid": 0, "name": "web", "vip": vip, "tags": [], "argv": ["web"], "since": 1.0}


def test_each_program_has_a_namespace_of_its_own_with_its_address() -> None:
    addresses = {11: "100.64.0.1", 12: "100.64.0.1", 13: "100.64.0.2", 14: "100.64.0.1"}
    namespaces = {1: {11: 5}, 2: {12: 5}, 3: {13: 5}, 4: {14: 5}}
    # Of 10 a child lives, in the only namespace left; 99 has ended; what has number 13 by now is another's.
    found = match(
        [record(10), record(12), record(99, "100.64.0.9"), record(13)],
        namespaces,
        {4},
        lambda pid, address: addresses[pid] == address,
    )
    assert {row["pid"]: row["net"] for row in found} == {12: 2, 10: 1}


def test_a_table_damaged_by_a_crash_does_not_block_a_start(tmp_path: Path) -> None:
    run_dir = RunDir(str(tmp_path / "run"))
    for damage in (lambda data: data[:5000], lambda data: os.urandom(len(data))):
        lock = daemon.lock_run_dir(run_dir, os.geteuid())
        assert lock is not None
        paths.create_subdirectories(run_dir)
        store.make(run_dir.table)
        file = Path(run_dir.table, "data.mdb")
        file.write_bytes(damage(file.read_bytes()))
        os.close(lock)
    lock = daemon.lock_run_dir(run_dir, os.geteuid())
    assert lock is not None
    remove_run_dir(run_dir, lock)
    os.close(lock)
    assert list(tmp_path.iterdir()) == []


def kill_all(switch: Switch) -> None:
    """As if nothing had been there to start them again."""
    watched = watch(switch.processes())
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for pid in watched:
            os.kill(pid, number)
    for pidfd in watched.values():
        select.select([pidfd], [], [], DEADLINE)  # readable when it has ended
        os.close(pidfd)


@pytest.mark.extended
@pytest.mark.parametrize("mode", [mode for mode in modes.possible() if mode.name == "user-own"], ids=str, indirect=True)
def test_the_next_switch_names_surviving_programs(switch: Switch, python: str) -> None:
    server = "import socket, time; s = socket.create_server(('', 80)); print('ready', flush=True); time.sleep(60)"
    first = switch.run([python, "-c", server], name="web")
    first.wait_output("ready")
    # Of a daemon the first process has ended.
    daemon = switch.run(["sh", "-c", "sleep 61 & echo $!"], name="daemon")
    child = int(daemon.wait_output(r"\d+").group())
    assert daemon.wait() == 0
    kill_all(switch)
    switch.up()
    second = switch.run([python, "-c", server], name="web")  # of the same address
    second.wait_output("ready")

    def unserved() -> dict[int, dict[str, Any]]:
        return {row["pid"]: row for row in switch.cli("ps", "-o", "json") if row["id"] is None}

    found = unserved()
    assert set(found) == {first.pid, child}
    assert found[first.pid]["name"] == "web"
    assert python in found[first.pid]["command"]
    assert all("restart it" in row["problem"] for row in found.values())
    assert [row["pid"] for row in switch.cli("ps", "-o", "json") if "problem" not in row] == [second.pid]
    assert {row["pid"] for row in switch.cli("status", "-o", "json")["unserved"]} == {first.pid, child}
    for text in (switch.cli("ps"), switch.cli("status"), (switch.run_dir / "switch.log").read_text()):
        assert text.count("restart it") == 2
        assert str(child) in text
    # They are still without after an orderly end; the one that was left by force is adopted.
    switch.control("down", "--force", status=0)
    switch.up()
    assert set(unserved()) == {first.pid, child}
    os.kill(child, signal.SIGKILL)
    for program in (first, second):
        program.kill()
    wait_until(lambda: not unserved(), lambda: f"the end of {unserved()}")
    assert "problem" not in switch.cli("ps").lower()
    switch.control("down", status=0)
    assert not os.path.exists(f"{switch.run_dir}.unserved")
