"""Ends the parts of a copy whose runner is gone."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection
from contextlib import suppress

from appswitch.app import plan
from appswitch.app.process_tree import STEP_INTERVAL, ProcessTree
from appswitch.app.readiness import Program, observe
from appswitch.app.state import Record
from appswitch.app.status import ORPHANED, Status
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.linux import program_processes

#: Seconds that the switch gets to notice that programs have ended.
_FORGET_TIMEOUT = 3.0


def pin(run_dir: RunDir, copy: str, programs: dict[Program, ProcessTree]) -> None:
    """Give each tree its program's namespace, if the program is still there afterwards. Raises SwitchError."""
    processes = program_processes.scan()
    pinned = [
        program
        for program, tree in programs.items()
        if tree.pin(program.namespace, [each.thread for each in processes if each.namespace == program.namespace])
    ]
    confirmed: set[int] = set()
    try:
        confirmed = {program.number for program in observe(run_dir, copy).programs} if pinned else confirmed
    finally:
        for program in pinned:
            if program.number not in confirmed:  # the number may be another program's by now
                programs[program].close()


def _find(run_dir: RunDir, record: Record) -> list[tuple[Status, ProcessTree]]:
    """The programs that still run. They are known from the switch, or else from the record."""
    recorded = {row.pid: row for row in record.parts if row.pid and record.is_of_this_boot}
    by_label = {row.label: row._replace(name=row.key) for row in record.parts}
    found: dict[int, tuple[Status, ProcessTree]] = {}
    with suppress(SwitchError):
        programs = [each for each in observe(run_dir, record.digest).own(record.digest) if each.managed]
        trees = {program: ProcessTree(program.pid, is_child=False) for program in programs}
        pin(run_dir, record.digest, trees)
        for program, tree in trees.items():
            label = program.label or ""
            unknown = Status(label, label, label, (), ORPHANED, "", program.pid)
            if tree.namespace:
                found[program.pid] = recorded.get(program.pid) or by_label.get(label, unknown), tree
    for pid in recorded.keys() - found.keys():
        row, tree = recorded[pid], ProcessTree(pid, is_child=False)
        if tree.pin(row.namespace, [pid]) and (process := program_processes.find(pid)) and process.key == row.process:
            found[pid] = row, tree
        else:
            tree.close()
    return list(found.values())


def stop(
    run_dir: RunDir, record: Record, keys: Collection[str] | None, timeout: float, report: Callable[[str], None]
) -> list[int]:
    """Stop these parts, or all, in reverse order. `report` gets each name. Returns the pids that could not be ended."""
    graph, survivors = {row.key: row.needs for row in record.parts}, []
    left = [(row, tree) for row, tree in _find(run_dir, record) if keys is None or row.key in keys]
    pids = {tree.first for _, tree in left}
    while left:
        processes, later = program_processes.scan(), plan.needed(graph, (row.key for row, _ in left))
        for row, tree in [item for item in left if item[0].key not in later] or list(left):
            if tree.stop_step(processes, time.monotonic(), timeout, row.stop_signal):
                left.remove((row, tree))
                survivors += tree.survivors
                tree.close()
                report(row.name)
        time.sleep(STEP_INTERVAL)
    wait_until_forgotten(run_dir, record.digest, pids)
    return survivors


def wait_until_forgotten(run_dir: RunDir, copy: str, pids: Collection[int] | None = None) -> None:
    """So that their names and ports are free for the next command. `pids`: of the programs meant; None for all."""
    deadline = time.monotonic() + _FORGET_TIMEOUT
    with suppress(SwitchError):
        while time.monotonic() < deadline and any(
            each.managed and (pids is None or each.pid in pids) for each in observe(run_dir, copy).own(copy)
        ):
            time.sleep(STEP_INTERVAL)
