"""Decides what keeps a hostile program from connecting past this switch, and what follows if nothing does.

That is Landlock's ban on TCP connects. On a kernel without it, root's switch uses the cgroup hook that it also has for
containers (`linux/isolation/socket_guard.py`).
"""

import logging
import os
from functools import cache

from appswitch.linux.isolation import control_groups, landlock, socket_guard

log = logging.getLogger("appswitch.supervisor")

REMEDY = "use Linux 6.7 or later with Landlock enabled, or root's switch as appswitch.service"


@cache
def set_up(run_dir: str) -> str:
    """Attach the hook if it is needed. Return why this switch confines no hostile program, or "" if it does."""
    if landlock.is_available(landlock.NETWORK_ABI):
        return ""
    if os.geteuid() != 0:
        return "only root's switch has the cgroup hook that replaces it"
    try:
        socket_guard.install(run_dir)
    except OSError as error:
        return f"the cgroup hook that replaces it cannot be used ({error.strerror or error})"
    log.info("this kernel lacks Landlock's network rules, so the cgroup hook confines the programs")
    return ""


def gap_for(run_dir: str, pid: int) -> str:
    """Return why a process could connect past the switch, or "". The hook lets the switch's own group through."""
    if (gap := set_up(run_dir)) or landlock.is_available(landlock.NETWORK_ABI):
        return gap
    is_in_own_group = control_groups.path_of(pid) == socket_guard.install(run_dir)
    return "the cgroup hook that replaces it does not cover the switch's own control group" if is_in_own_group else ""


def describe(gap: str) -> str:
    """Return the clause that explains a result of `set_up` or `gap_for`."""
    return f"without Landlock a program can connect past the switch, and {gap}"
