"""Tracks programs that outlived their switch. Unless the next one adopts them (`standby`), they have no network.

They are recorded next to the run directory when a switch stops, or when the next one finds that it crashed. Pids are
reused, and a program's first process may exit before the others. So a program is recognised by its network namespace,
which has its virtual IP, and by having started before the record was written.
The next switch kills the containers among them, so that their engine restarts them.
"""

import faulthandler
import json
import os
import signal
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from typing import Any

lazy import lmdb

from appswitch.control.paths import RunDir
from appswitch.linux import storage
from appswitch.linux.isolation import program_cgroup
from appswitch.linux.network import proc_net
from appswitch.linux.process import child, procfs
lazy from appswitch.table.store import read_programs

#: One program: the `_SAVED_FIELDS`, its network namespace (`net`), and the clock tick when it was recorded (`until`).
#: A container's row also has the `_CONTAINER_FIELDS`, and `killed` once a switch has decided to kill it. If that must
#: wait for the restart of another container, `owner` has that one's ID.
Row = dict[str, Any]

#: The fields of a program's record that are saved.
_SAVED_FIELDS = ("pid", "uid", "name", "vip", "tags", "argv", "since")
#: Its engine's network namespace, its ID, and whether it is in a pod. A stored list may lack some of them.
_CONTAINER_FIELDS = ("sandbox", "container", "pod")
REMEDY = "runs without network, because its switch has stopped: restart it"


def save_survivors(run_dir: RunDir, *, crashed: bool = False) -> None:
    """Record the programs that outlived switches here. If `crashed`, the table may be damaged. Raises OSError."""
    survivors = running(run_dir, with_killed=True)
    has_table = os.path.exists(f"{run_dir.table}/data.mdb")
    if has_table and (records := _records_in_child(run_dir) if crashed else _records(run_dir)):
        survivors += match(records, _namespaces(), {row["net"] for row in survivors}, _has_address)
    _write(run_dir, survivors)


def running(run_dir: RunDir, *, with_killed: bool = False) -> list[Row]:
    """Return the recorded programs that still have a process, each with a current `pid`."""
    if not (saved := [row for row in _read(run_dir) if with_killed or not row.get("killed")]):
        return []
    namespaces = _namespaces()
    survivors = []
    for row in saved:
        start_times = {pid: start for pid, start in namespaces.get(row["net"], {}).items() if start <= row["until"]}
        if "container" in row and row["pid"] not in start_times:
            continue  # the processes are those of other containers in its namespace
        if start_times and _has_address(next(iter(start_times)), row["vip"]):
            pid = row["pid"] if row["pid"] in start_times else min(start_times, key=lambda pid: start_times[pid])
            survivors.append(row | {"pid": pid})
    return survivors


def forget(run_dir: RunDir, namespaces: set[int]) -> None:
    """Remove the records of adopted programs, given their network namespaces. Raises OSError."""
    _write(run_dir, [row for row in _read(run_dir) if row["net"] not in namespaces])


def give_up_containers(run_dir: RunDir, adopted: Collection[int]) -> list[Row]:
    """Mark the containers outside the `adopted` network namespaces as killed. Return their rows, for `kill`."""
    rows = [row for row in running(run_dir, with_killed=True) if row["net"] not in adopted]
    if not (containers := [row for row in rows if "sandbox" in row]):
        return []
    for row in containers:
        row.update(killed=True, until=_current_tick())
    for owner, joined in joiners(containers).items():
        for row in joined:
            row["owner"] = owner
    with suppress(OSError):
        _write(run_dir, rows)
    return containers


def joiners(containers: Iterable[Row]) -> dict[str, list[Row]]:
    """Return the containers that have joined another's network, by the ID of that one, which is the oldest there.

    Docker gives up on a container if it tries to restart it while that one is down. A pod keeps its network meanwhile.
    """
    owners: dict[int, str] = {}
    joined: dict[str, list[Row]] = {}
    for row in sorted(containers, key=lambda row: row["since"]):
        if "container" in row and not row["pod"]:
            owner = row.get("owner") or owners.setdefault(row["sandbox"], row["container"])
            if owner != row["container"]:
                joined.setdefault(owner, []).append(row)
    return joined


def kill(containers: Iterable[Row], spare: Iterable[Row] = ()) -> None:
    """Kill the processes in these containers' namespaces. In a namespace of `spare`, kill only each one's first.

    SIGKILL makes the exit a failure. After SIGTERM, an engine could take the container's work for complete.
    """
    namespaces, shared = _namespaces(), {row["net"] for row in spare}
    for row in containers:
        for pid, start in namespaces.get(row["net"], {}).items():
            # A later process may be in a new namespace that has got the same number.
            if start <= row["until"] and (pid == row["pid"] or row["net"] not in shared):
                _kill(pid, row["net"])


def _kill(pid: int, net: int) -> None:
    """Kill the process if it is still in this network namespace."""
    with suppress(OSError), open(os.pidfd_open(pid), "rb", buffering=0) as process:
        if procfs.network_namespace(pid) == net:
            signal.pidfd_send_signal(process.fileno(), signal.SIGKILL)


def startup_note(run_dir: RunDir, before: int) -> str:
    """Return the text that `up` appends to its output. `before` is the number of such programs before it started."""
    remaining = len(running(run_dir)) if before else 0
    killed = sum("killed" in row for row in _read(run_dir))
    notes = {
        " It has adopted programs of an earlier switch ({}).": before - remaining - killed,
        " It has killed containers that had lost their network ({}), so that their engine can restart them.": killed,
        " Programs of an earlier switch run without network ({}): see `appswitch ps`.": remaining,
    }
    return "".join(text.format(count) for text, count in notes.items() if count > 0)


def match(
    records: Iterable[Row],
    namespaces: dict[int, dict[int, int]],
    taken: set[int],
    has_address: Callable[[int, str], bool],
) -> list[Row]:
    """Return the records of running programs, each with its namespace (`net`) and the current clock tick (`until`).

    `namespaces` maps each namespace to {pid: start time}; those in `taken` are skipped. Programs may share an address,
    and containers a namespace. An exec has the ID of its container, and is left out.
    """
    now = _current_tick()
    free = {net: pids for net, pids in namespaces.items() if net not in taken}
    unmatched, matched = sorted(records, key=lambda record: record["since"]), []
    containers: set[str] = set()
    shared: dict[int, dict[int, int]] = {}
    for any_process in (False, True):  # programs whose first process still runs are matched first
        for record in unmatched.copy():
            if any_process and "sandbox" in record:
                continue  # a container ends with its first process, and a wrong match would kill another program
            if record.get("container") in containers:
                continue
            for net, pids in (free | shared if "container" in record else free).items():
                if (any_process or record["pid"] in pids) and has_address(next(iter(pids)), record["vip"]):
                    free.pop(net, None)
                    if "container" in record:
                        containers.add(record["container"])
                        shared[net] = pids
                    unmatched.remove(record)
                    matched.append(_saved(record) | {"net": net, "until": now})
                    break
    return matched


def _current_tick() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME) * os.sysconf("SC_CLK_TCK")


def _saved(record: Row) -> Row:
    return {key: record[key] for key in (*_SAVED_FIELDS, *(key for key in _CONTAINER_FIELDS if key in record))}


def _records(run_dir: RunDir) -> list[Row]:

    try:
        return [_saved(record) for record in read_programs(run_dir.table)]
    except lmdb.Error, KeyError, ValueError:
        return []


def _records_in_child(run_dir: RunDir) -> list[Row]:
    """Call `_records` in a forked process. Returns an empty list if it fails, or crashes on a damaged table."""

    def read() -> child.ChildResult:
        faulthandler.disable()  # a crash is expected with such a file
        return child.ChildResult(json.dumps(_records(run_dir)).encode())

    try:
        rows: list[Row] = json.loads(child.run("reading the previous switch's table", read).data)
    except child.ChildFailed as failure:
        failure.print()
        return []
    return rows


def _namespaces() -> dict[int, dict[int, int]]:
    """Return the seccomp-filtered processes in other network namespaces, with their start times in clock ticks."""
    ours = procfs.network_namespace(os.getpid())
    by_namespace: dict[int, dict[int, int]] = {}
    for pid in procfs.processes():
        net = program_cgroup.namespace_of(pid, ours)
        if net not in (0, ours) and procfs.has_seccomp_filter(pid):
            with suppress(OSError):
                [start_time] = procfs.stat_numbers(pid, procfs.STAT_START_TIME)
                by_namespace.setdefault(net, {})[pid] = start_time
    return by_namespace


def _has_address(pid: int, address: str) -> bool:
    """Return whether the process's network namespace has this address."""
    if (cgroup_address := program_cgroup.address_of(pid)) is not None:
        return cgroup_address == address
    return proc_net.has_address(pid, address)


def _boot() -> str:
    """Return the boot ID as the file of unserved programs has it, with a newline."""
    return f"{procfs.boot_id()}\n"


def _read(run_dir: RunDir) -> list[Row]:
    """Return the records that this user has saved since the machine booted."""
    try:
        with open(os.open(run_dir.unserved, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC), encoding="utf-8") as file:
            if os.fstat(file.fileno()).st_uid != os.geteuid():
                return []
            document = json.load(file)
        rows: list[Row] = document["programs"] if document["boot"] == _boot() else []
        return rows
    except OSError, ValueError, KeyError, TypeError:
        return []


def _write(run_dir: RunDir, rows: list[Row]) -> None:
    """Save the records, or remove the file if there are none. Raises OSError."""
    path = run_dir.unserved
    if not rows:
        with suppress(OSError):
            os.unlink(path)
        return
    document = {"boot": _boot(), "programs": rows}
    storage.write_atomically(path, json.dumps(document).encode())
