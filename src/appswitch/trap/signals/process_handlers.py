"""Reads from /proc which signals of children and timers a process handles, and what it runs."""

import signal
from typing import NamedTuple

from appswitch.linux.process import image, procfs
from appswitch.model.routing.client_kinds import is_go
from appswitch.model.serving import signal_handlers

#: The children of further threads are not listed.
_MAX_THREADS = 16
_FIELDS = (
    procfs.STAT_PARENT,
    procfs.STAT_FLAGS,
    procfs.STAT_THREADS,
    procfs.STAT_CODE_START,
    procfs.STAT_STACK_START,
    procfs.STAT_SIGCATCH,
)


class Handlers(NamedTuple):
    """The mask of the recurring signals that a process handles, and two addresses that an exec changes.

    A process and its forks have equal values until one of them handles another signal.
    """

    signals: int
    code: int
    stack: int


class InspectedProcess(NamedTuple):
    """A snapshot of a process. `is_fork` means that it has not called execve(2) yet."""

    pid: int
    parent: int
    threads: int
    is_fork: bool
    handlers: Handlers
    #: Whether it handles SIGURG, as every Go program does.
    handles_urgent: bool

    def children(self) -> list[int]:
        """Return its children, the oldest first."""
        threads = procfs.threads(self.pid) if 1 < self.threads <= _MAX_THREADS else [self.pid]
        return [child for tid in threads for child in procfs.children(tid)]

    def is_exempt(self) -> bool:
        """Return whether its executable needs no examination. Go's handlers always have SA_RESTART."""
        return has_exempt_name(self.pid) or (self.handles_urgent and is_go(image.read(self.pid).first_page))

    def is_current(self) -> bool:
        """Return whether it still runs the same command with the same handlers."""
        return (again := read(self.pid)) is not None and again.handlers == self.handlers


def has_exempt_name(tid: int) -> bool:
    """Return whether a thread runs a shell or an exempt server. This is much quicker than `read`."""
    name = image.executable_of(tid).rpartition("/")[2]
    if name == signal_handlers.BUSYBOX:
        name = signal_handlers.busybox_applet(procfs.command(tid))
    return signal_handlers.is_exempt(name)


def read(pid: int) -> InspectedProcess | None:
    """Return a snapshot of a process, or None if it has exited or cannot be inspected."""
    try:  # the process's own file takes longer, because it sums up all threads
        parent, flags, threads, code, stack, handled = procfs.stat_numbers(f"{pid}/task/{pid}", *_FIELDS)
    except OSError, IndexError:
        return None
    if not stack:  # it has no memory, during its exit or an exec
        return None
    handlers = Handlers(handled & signal_handlers.RECURRING, code, stack)
    return InspectedProcess(
        pid, parent, threads, bool(flags & procfs.PF_FORKNOEXEC), handlers, bool(handled >> signal.SIGURG - 1 & 1)
    )
