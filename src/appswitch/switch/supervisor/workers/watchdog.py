"""Detects a worker that a program has stalled, kills it, and has it replaced.

A worker's access to a program's memory, sockets and epolls can block forever, for example on memory that FUSE or
userfaultfd(2) backs, and those system calls have no timeout. So each worker arms a timerfd that the supervisor also
watches. It only expires when a turn of the worker's loop takes too long, so a healthy worker causes no wakeups.
"""

import logging
import os
import select
from collections.abc import Callable
from functools import partial

from appswitch.linux.arch import NUMBERS
from appswitch.linux.process import procfs
from appswitch.switch.supervisor.children.child import Child
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.trap.answering import waiting_calls

log = logging.getLogger("appswitch.supervisor")

#: A worker is stalled if it is blocked in the same system call in two checks this many seconds apart.
_RECHECK_DELAY = 0.25
#: Seconds for a killed worker to exit. One that waits for a kernel lock does not.
_KILL_TIMEOUT = 0.5
_IDLE_CALLS = {NUMBERS[name] for name in ("epoll_wait", "epoll_pwait") if name in NUMBERS}
_MEMORY_CALLS = {NUMBERS[name] for name in ("process_vm_readv", "process_vm_writev") if name in NUMBERS}


def is_blocked(worker: Child) -> bool:
    """Return whether a worker is in a system call that waits, other than the one that waits for events."""
    blocked_in = procfs.blocked_syscall(worker.pid) if worker.pid else None
    return blocked_in is not None and blocked_in.call not in _IDLE_CALLS


class Watchdog:
    """`on_stall` receives the worker that was killed, the program that stalled it (0 if unknown), and the cause."""

    def __init__(self, context: SupervisorContext, on_stall: Callable[[Child, int, str], None]) -> None:
        self._loop, self._children, self._roles = context.loop, context.children, context.roles
        self._on_stall = on_stall
        self._alarms: dict[Child, int] = {}
        self._blocked: dict[Child, procfs.BlockedSyscall] = {}

    def watch(self, child: Child, alarm: int) -> None:
        """Watch a worker's timerfd, and take ownership of the descriptor."""
        self.forget(child)
        self._alarms[child] = alarm
        self._loop.watch(alarm, select.EPOLLIN, partial(self._on_expiry, child, alarm))

    def forget(self, child: Child) -> None:
        self._blocked.pop(child, None)
        if (alarm := self._alarms.pop(child, None)) is not None:
            self._loop.close_later([alarm])

    def _on_expiry(self, child: Child, alarm: int, _: int) -> None:
        try:
            os.read(alarm, 8)
        except BlockingIOError:  # the worker has set it again, or stopped it
            return
        if not child.alive:
            return
        if child.killed:
            log.error("%s cannot be killed while it is blocked: starting a replacement", child.role)
            self.forget(child)
            self._children.replace(child)
            return
        blocked_in = procfs.blocked_syscall(child.pid)
        if blocked_in is not None and blocked_in.call in _IDLE_CALLS:
            return
        if blocked_in is None or blocked_in != self._blocked.get(child):
            if blocked_in is not None:
                self._blocked[child] = blocked_in
            os.timerfd_settime(alarm, initial=_RECHECK_DELAY)
            return
        os.timerfd_settime(alarm, initial=_KILL_TIMEOUT)
        log.info("%s is blocked in system call %d, with %s", child.role, blocked_in.call, blocked_in.arguments)
        program, cause = self._find_culprit(child, blocked_in)
        child.has_stalled = True
        child.kill()
        self._on_stall(child, program, cause)

    def _find_culprit(self, child: Child, blocked_in: procfs.BlockedSyscall) -> tuple[int, str]:
        """Return the program that blocks the worker (0 if unknown), and the cause."""
        path = self._roles.worker_settings(self._roles.workers.index(child)).pending  # lists its unanswered calls
        try:
            owner = waiting_calls.current_program(path)
            if blocked_in.call in _MEMORY_CALLS:  # their first argument is the program's thread
                return waiting_calls.unanswered(path).get(blocked_in.arguments[0], owner), "reading its memory blocks"
            if blocked_in.call == NUMBERS["close"]:
                return owner, "closing its files or sockets blocks"
            return owner, "its sockets or epolls block"
        except OSError as error:
            return 0, os.strerror(error.errno or 0)
