"""Creates the files of the run directory, protects it from removal, and detects a removal nonetheless."""

import fcntl
import logging
import os
import select
from collections.abc import Callable
from contextlib import suppress

from appswitch.control import paths
from appswitch.linux import libc
from appswitch.model.identity import DOMAIN
from appswitch.relay.dns.resolver_file import ResolverFile
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.table import store
from appswitch.table.telemetry.counters import Counters
from appswitch.trap import loop as trap_loop

log = logging.getLogger("appswitch.supervisor")

_IN_DELETE, _IN_MOVED_FROM, _IN_DELETE_SELF, _IN_MOVE_SELF = 0x200, 0x40, 0x400, 0x800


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


def protect(context: SupervisorContext, on_lost: Callable[[], None]) -> None:
    """Lock the directory, which cleaners of /tmp respect (tmpfiles.d(5)), and watch it with inotify(7).

    `on_lost` is called if the control socket is removed anyway, after which no client can reach the switch.
    """
    run_dir = context.run_dir
    try:
        fcntl.flock(os.open(run_dir.path, os.O_RDONLY | os.O_CLOEXEC), fcntl.LOCK_EX | fcntl.LOCK_NB)
        inotify = _watch_removals(run_dir.path)
    except OSError as error:
        log.warning("the run directory cannot be watched: %s", error)
        return

    def on_removal(_events: int) -> None:
        with suppress(BlockingIOError):
            while os.read(inotify, 4096):
                pass
        if not os.path.exists(run_dir.control):
            on_lost()

    context.loop.watch(inotify, select.EPOLLIN, on_removal)


def _watch_removals(path: str) -> int:
    fd = libc.call("inotify_init1", os.O_NONBLOCK | os.O_CLOEXEC)
    mask = _IN_DELETE | _IN_MOVED_FROM | _IN_DELETE_SELF | _IN_MOVE_SELF
    try:
        libc.call("inotify_add_watch", fd, os.fsencode(path), mask)
    except OSError:
        os.close(fd)
        raise
    return fd
