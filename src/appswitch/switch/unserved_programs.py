"""Programs that outlived their switch. Unless the next one adopts them (`standby`), they run on without network.

They are written down beside the run directory when a switch ends, or when the next one finds what a dead one left.
Process ids come again, and the first process of a program may have ended before its others. So a program is known by
its network namespace, which has its virtual IP, and by being older than what was written down.
"""

from __future__ import annotations

import faulthandler
import json
import os
import socket
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from appswitch.control.paths import RunDir
from appswitch.linux import procfs, program_cgroup, storage

Row = dict[str, Any]

#: What of a program's record is kept.
_KEPT = ("pid", "uid", "name", "vip", "tags", "argv", "since")
_BOOT = "/proc/sys/kernel/random/boot_id"
REMEDY = "runs without network, because its switch has stopped: restart it"


def note(run_dir: RunDir, *, crashed: bool = False) -> None:
    """Write down the programs that live on of the switch that was here last, and of those before it.

    `crashed`: nobody has taken it down, and its table may be damaged. OSError.
    """
    found = living(run_dir)
    records = []
    if os.path.exists(f"{run_dir.table}/data.mdb"):
        records = _in_a_child(lambda: _records(run_dir)) if crashed else _records(run_dir)
    if records:
        found += match(records, _namespaces(), {row["net"] for row in found}, _has)
    _write(run_dir, found)


def living(run_dir: RunDir) -> list[Row]:
    """Those that were written down and have a process still, with its `pid`."""
    noted = _read(run_dir)
    if not noted:
        return []
    namespaces = _namespaces()
    found = []
    for row in noted:
        old = {pid: start for pid, start in namespaces.get(row["net"], {}).items() if start <= row["until"]}
        if old and _has(next(iter(old)), row["vip"]):
            pid = row["pid"] if row["pid"] in old else min(old, key=lambda pid: old[pid])
            found.append(row | {"pid": pid})
    return found


def forget(run_dir: RunDir, namespaces: set[int]) -> None:
    """The programs with these network namespaces were adopted. Raises OSError."""
    _write(run_dir, [row for row in _read(run_dir) if row["net"] not in namespaces])


def remark(run_dir: RunDir, before: int) -> str:
    """What `up` appends to its line. `before`: how many programs were without a switch before it started."""
    left = len(living(run_dir)) if before else 0
    adopted = f" It has adopted programs of an earlier switch ({before - left})." if before > left else ""
    unserved = f" Programs of an earlier switch run without network ({left}): see `appswitch ps`." if left else ""
    return adopted + unserved


def match(
    records: Iterable[Row], namespaces: dict[int, dict[int, int]], taken: set[int], has: Callable[[int, str], bool]
) -> list[Row]:
    """The records whose programs live, each with its namespace `net`. Several may have one virtual IP.

    `namespaces`: processes and their starts by namespace; `has`: whether a process sees an address as its own.
    """
    now = time.clock_gettime(time.CLOCK_BOOTTIME) * os.sysconf("SC_CLK_TCK")
    free = {net: pids for net, pids in namespaces.items() if net not in taken}
    left, found = list(records), []
    for alone in (False, True):  # those whose first process lives choose first
        for record in left.copy():
            for net, pids in free.items():
                if (alone or record["pid"] in pids) and has(next(iter(pids)), record["vip"]):
                    del free[net]
                    left.remove(record)
                    found.append({key: record[key] for key in _KEPT} | {"net": net, "until": now})
                    break
    return found


def _records(run_dir: RunDir) -> list[Row]:
    import lmdb  # here, for `appswitch run` need not wait for it

    from appswitch.table.store import read_programs

    try:
        return [{key: record[key] for key in _KEPT} for record in read_programs(run_dir.table)]
    except (lmdb.Error, KeyError, ValueError):
        return []


def _in_a_child(look: Callable[[], list[Row]]) -> list[Row]:
    """What a function finds; nothing when it fails, or dies over a file that a crash has damaged."""
    read, write = os.pipe()
    if (child := os.fork()) == 0:
        try:
            faulthandler.disable()  # a death over such a file is expected
            os.close(read)
            with open(write, "w", encoding="utf-8", errors="surrogatepass") as pipe:
                json.dump(look(), pipe)
        finally:
            os._exit(0)
    os.close(write)
    with open(read, encoding="utf-8", errors="surrogatepass") as pipe:
        text = pipe.read()
    os.waitpid(child, 0)
    try:
        found: list[Row] = json.loads(text)
    except ValueError:
        return []
    return found


def _namespaces() -> dict[int, dict[int, int]]:
    """The filtered processes outside of this one's network namespace, with the ticks at which they began."""
    ours = procfs.network_namespace(os.getpid())
    found: dict[int, dict[int, int]] = {}
    for pid in procfs.processes():
        net, of = program_cgroup.namespace_of(pid, ours), f"/proc/{pid}"
        if net not in (0, ours):
            with suppress(OSError), open(f"{of}/stat", "rb") as stat, open(f"{of}/status", "rb") as status:
                if b"\nSeccomp:\t2" in status.read():
                    found.setdefault(net, {})[pid] = int(stat.read().rpartition(b")")[2].split()[19])
    return found


def _has(pid: int, address: str) -> bool:
    """Is the address one of those of the process's network namespace?"""
    if (of_group := program_cgroup.address_of(pid)) is not None:
        return of_group == address
    try:
        if ":" in address:
            with open(f"/proc/{pid}/net/if_inet6", encoding="ascii") as addresses:
                return socket.inet_pton(socket.AF_INET6, address).hex() in addresses.read()
        with open(f"/proc/{pid}/net/fib_trie", encoding="ascii") as routes:
            return f"|-- {address}\n" in routes.read()
    except OSError:
        return False


def _read(run_dir: RunDir) -> list[Row]:
    """What was written down since the machine started, by this user."""
    try:
        with open(os.open(run_dir.unserved, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC), encoding="utf-8") as file:
            if os.fstat(file.fileno()).st_uid != os.geteuid():
                return []
            document = json.load(file)
        with open(_BOOT, encoding="ascii") as boot:
            rows: list[Row] = document["programs"] if document["boot"] == boot.read() else []
            return rows
    except (OSError, ValueError, KeyError, TypeError):
        return []


def _write(run_dir: RunDir, rows: list[Row]) -> None:
    """OSError when nothing can be written there."""
    path = run_dir.unserved
    if not rows:
        with suppress(OSError):
            os.unlink(path)
        return
    with open(_BOOT, encoding="ascii") as boot:
        document = {"boot": boot.read(), "programs": rows}
    storage.write_atomically(path, json.dumps(document).encode())
