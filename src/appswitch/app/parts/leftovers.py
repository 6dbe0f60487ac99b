"""Stops an application's parts (its entries in app.toml) after the runner process that supervised them is gone.

`copy_digest` identifies the running application. A *managed* program is one that a runner has started.
"""

import time
from collections.abc import Callable, Collection
from contextlib import suppress

from appswitch.app import plan
from appswitch.app.parts import drains
from appswitch.app.parts.drains import ProgramDrain
from appswitch.app.parts.process_tree import STEP_INTERVAL, ProcessTree, stop_timeout
from appswitch.app.parts.readiness import ObservedProgram, observe
from appswitch.app.status import ORPHANED, InstanceStatus
from appswitch.app.store.state import RunStatus
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.linux.process import own_processes, procfs, program_processes
from appswitch.model.apps import app_tags

#: Seconds to wait for the switch to notice that programs have exited.
_REMOVAL_TIMEOUT = 3.0


def pin_namespaces(run_dir: RunDir, copy_digest: str, programs: dict[ObservedProgram, ProcessTree]) -> None:
    """Make each tree hold its program's namespace open, if the switch still lists the program. Raises SwitchError."""
    processes = program_processes.scan()
    pinned = []
    for program, tree in programs.items():
        threads = [process.thread for process in processes if process.namespace == program.namespace]
        if tree.pin(program.namespace, threads):
            pinned.append(program)
    if not pinned:
        return
    confirmed: set[int] = set()
    try:
        confirmed = {program.number for program in observe(run_dir, copy_digest).programs}
    finally:
        for program in pinned:
            if program.number not in confirmed:  # the namespace's number may have been reused
                programs[program].close()


def _find_running(run_dir: RunDir, run: RunStatus) -> list[tuple[InstanceStatus, ProcessTree]]:
    """Return the parts that still run. The switch is asked first; the saved status supplies the rest."""
    recorded = {row.pid: row for row in run.parts if row.pid and run.is_of_this_boot}
    by_label = {row.label: row._replace(name=row.key) for row in run.parts}  # for pids that were never recorded
    running: dict[int, tuple[InstanceStatus, ProcessTree]] = {}
    with suppress(SwitchError):
        programs = [each for each in observe(run_dir, run.digest).own_programs(run.digest) if each.managed]
        trees = {program: ProcessTree(program.pid, is_child=False) for program in programs}
        pin_namespaces(run_dir, run.digest, trees)
        for program, tree in trees.items():
            label = program.label or ""
            unknown = InstanceStatus(label, label, label, (), ORPHANED, "", program.pid)
            if tree.namespace:
                running[program.pid] = recorded.get(program.pid) or by_label.get(label, unknown), tree
    for pid in recorded.keys() - running.keys():
        row, tree = recorded[pid], ProcessTree(pid, is_child=False)
        if tree.pin(row.namespace, [pid]) and (process := program_processes.find(pid)) and process.key == row.process:
            running[pid] = row, tree
        else:
            tree.close()
    return list(running.values())


def _stop_unreachable_runner(run_dir: RunDir, copy_digest: str, timeout: float) -> None:
    """Stop a runner whose directory was removed, because it would restart the parts."""
    with suppress(SwitchError):
        programs = observe(run_dir, copy_digest).own_programs(copy_digest)
        for parent in {procfs.parent(program.pid) for program in programs if program.managed}:
            if parent and procfs.links(parent).get(2, "").endswith(procfs.DELETED):
                own_processes.terminate(parent, [app_tags.RUNNER], timeout)


def stop(
    run_dir: RunDir,
    run: RunStatus,
    keys: Collection[str] | None,
    timeout: float | None,
    report: Callable[[str, str], None],
) -> list[int]:
    """Stop the parts in `keys` (all if None) in reverse order of dependency. Return the pids that could not be killed.

    `report` is called with the name of each instance and the outcome of its stop. Without `timeout`, each part has
    its own.
    """
    if keys is None:
        longest = max((row.stop_timeout for row in run.parts if row.stop_timeout), default=None)
        _stop_unreachable_runner(run_dir, run.digest, stop_timeout(timeout, longest))
    graph, survivors = {row.key: row.needs for row in run.parts}, []
    remaining = [(row, tree) for row, tree in _find_running(run_dir, run) if keys is None or row.key in keys]
    pids = {tree.root_pid for _, tree in remaining}
    to_drain = drains.find(run_dir, run.digest, [row.label for row, _ in remaining], pids) if remaining else {}
    draining: dict[ProcessTree, ProgramDrain] = {}
    while remaining:
        processes, still_needed = program_processes.scan(), plan.needed(graph, (row.key for row, _ in remaining))
        due = [(row, tree) for row, tree in remaining if row.key not in still_needed]
        for row, tree in due or list(remaining):  # none is due if the dependencies form a cycle
            if tree.root_pid in to_drain:
                draining[tree] = ProgramDrain(run_dir, to_drain.pop(tree.root_pid))
                report(row.name, "draining")
            if tree in draining and not draining[tree].step(timeout):
                continue
            if tree.stop_step(processes, time.monotonic(), stop_timeout(timeout, row.stop_timeout), row.stop_signal):
                remaining.remove((row, tree))
                survivors += tree.survivors
                tree.close()
                report(row.name, tree.outcome)
        time.sleep(STEP_INTERVAL)
    wait_until_removed(run_dir, run.digest, pids)
    return survivors


def wait_until_removed(run_dir: RunDir, copy_digest: str, pids: Collection[int] | None = None) -> None:
    """Wait until the switch has removed the programs with `pids` (all if None), so their names and ports are free."""
    deadline = time.monotonic() + _REMOVAL_TIMEOUT
    with suppress(SwitchError):
        while time.monotonic() < deadline and any(
            program.managed and (pids is None or program.pid in pids)
            for program in observe(run_dir, copy_digest).own_programs(copy_digest)
        ):
            time.sleep(STEP_INTERVAL)
