"""Finds and stops this user's switches that no command can reach, because their run directory was removed.

That happens at a logout. Such a switch runs until its last program exits, and keeps its ports until then.
"""

import os
from contextlib import suppress
from typing import NamedTuple

from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.linux.network import proc_net
from appswitch.linux.process import own_processes, procfs
from appswitch.linux.sockets import wrapped

#: The process name of the keeper in all releases. It holds the switch's lock and listeners, and stops it on SIGTERM.
_KEEPER_NAMES = ("appswitch-keep",)
_STOP_TIMEOUT = 20.0


class UnreachableSwitch(NamedTuple):
    """A switch whose control socket is gone."""

    pid: int  # its keeper's
    run_dir: RunDir
    ports: frozenset[int]  # the host's TCP ports at which it listens
    has_lock: bool  # its lock file is still in place, so no other switch can start there


def find() -> list[UnreachableSwitch]:
    """Return the unreachable switches in this network namespace."""
    found = []
    for pid in own_processes.find(_KEEPER_NAMES):
        with suppress(OSError):  # it has exited
            if switch := _inspect(pid):
                found.append(switch)
    return found


def stop(switch: UnreachableSwitch) -> None:
    """Stop a switch and wait for it. Its programs keep running. Raises SwitchError."""
    if not own_processes.terminate(switch.pid, _KEEPER_NAMES, _STOP_TIMEOUT):
        raise SwitchError(f"the old switch of {switch.run_dir} does not stop: end process {switch.pid}, and try again")


def _inspect(pid: int) -> UnreachableSwitch | None:
    if (link := _link_to_lock(pid)) is None:
        return None
    run_dir, has_lock = RunDir(os.path.dirname(link)), not link.endswith(procfs.DELETED)
    if has_lock and os.path.exists(f"/proc/{pid}/root{run_dir.control}"):
        return None
    sockets = wrapped.sockets_of(pid)
    if has_lock:  # a switch that is starting has no control socket either, but has not bound one
        bound = (path for inode, path in proc_net.unix_paths().items() if inode in sockets)
        if run_dir.control not in bound or os.path.exists(f"/proc/{pid}/root{run_dir.control}"):
            return None
    ports = frozenset(port for inode, port in proc_net.tcp_listeners().items() if inode in sockets)
    return UnreachableSwitch(pid, run_dir, ports, has_lock)


def _link_to_lock(pid: int) -> str | None:
    """Return what a keeper's descriptor of its lock leads to. That is one of the first among thousands."""
    for fd in procfs.descriptors(pid):
        with suppress(FileNotFoundError):  # it has just been closed
            link = os.readlink(f"/proc/{pid}/fd/{fd}")
            lock = link.removesuffix(procfs.DELETED)
            if os.path.isabs(lock) and lock == RunDir(os.path.dirname(lock)).lock:
                return link
    return None
