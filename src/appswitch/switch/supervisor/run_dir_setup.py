"""Creates the files of the run directory, and protects it from removal."""

from __future__ import annotations

import fcntl
import logging
import os
import select
from collections.abc import Callable
from functools import partial

from appswitch.control import paths
from appswitch.model.identity import DOMAIN
from appswitch.relay.resolver_file import ResolverFile
from appswitch.switch.supervisor import run_dir_watch
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.table import store
from appswitch.table.counters import Counters
from appswitch.trap import loop as trap_loop

log = logging.getLogger("appswitch.supervisor")


def create_files(context: SupervisorContext) -> None:
    """Allocate all the space that the switch needs to keep running on a full disk. Raises OSError."""
    run_dir, roles = context.run_dir, context.roles
    paths.create_subdirectories(run_dir)
    store.make(run_dir.table)
    for role in ("relay", "router"):
        Counters(f"{run_dir.stats}/{role}")
    for index in range(len(roles.workers)):
        trap_loop.reserve_files(roles.worker_settings(index))
    ResolverFile(run_dir.path, DOMAIN, str(context.registry.network)).refresh()


def write_pid(context: SupervisorContext) -> None:
    """Write the supervisor's process ID into the lock file, for people to read."""
    lock = context.keeper.stored["lock"].fds[0]
    os.ftruncate(lock, 0)
    os.pwrite(lock, f"{os.getpid()}\n".encode(), 0)


def protect(context: SupervisorContext, on_removal: Callable[[int, int], None]) -> None:
    """Lock the directory, which cleaners of /tmp respect (tmpfiles.d(5)), and watch it for other removals."""
    try:
        fcntl.flock(os.open(context.run_dir.path, os.O_RDONLY | os.O_CLOEXEC), fcntl.LOCK_EX | fcntl.LOCK_NB)
        watch = run_dir_watch.watch(context.run_dir)
    except OSError as error:
        log.warning("the run directory cannot be watched: %s", error)
        return
    context.loop.watch(watch, select.EPOLLIN, partial(on_removal, watch))
