"""Judges whether a signal may have asked a process to exit while `--wait-for` has parked one of its threads.

An event loop's handler only notes the signal, so the loop must run again before the program can exit. The kernel does
not report which signal has interrupted a call. The judgement therefore rests on the signals that the process handles,
and on whether a child's exit explains the interruption.

After such a signal, the thread's connects wait in the background. The switch cannot see which signal it was, so this
applies to any signal of a process that handles SIGTERM, SIGINT, SIGHUP or SIGQUIT. A client that reads `SO_ERROR` next,
as Python does, may be told of success early, and its data then waits. The exception is a signal that comes just as a
child exits, which counts as SIGCHLD unless one of those four has killed the child. A signal that another thread handles
does not release the parked thread.

The thread's connects then wait as with `--wait-in-background`, for the length of `--wait-timeout`.
"""

import os
import signal
from collections.abc import Iterable

from appswitch.linux.process import procfs


def _mask(*numbers: int) -> int:
    return sum(1 << number - 1 for number in numbers)


_TERM = _mask(signal.SIGTERM)
_EXIT_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT)
_EXIT_REQUESTS = _mask(*_EXIT_SIGNALS)
#: A thread causes these itself, so they do not interrupt a parked call.
_SYNCHRONOUS = _mask(signal.SIGSEGV, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGABRT, signal.SIGPIPE)


def is_possible(tid: int) -> bool:
    """Return whether the handler that has interrupted this thread could be that of a request to exit."""
    return bool(_handled(tid) & _EXIT_REQUESTS)


def is_likely(tid: int) -> bool:
    """Return whether the process handles SIGTERM, or only requests to exit. Every Python process handles SIGINT."""
    handled = _handled(tid) & ~_SYNCHRONOUS
    return bool(handled & _TERM) or (bool(handled) and not handled & ~_EXIT_REQUESTS)


def is_pending(tid: int) -> bool:
    """Return whether a request to exit is blocked and pending, as it is until an event loop reads its signalfd(2)."""
    return bool(procfs.signal_masks(tid).blocked_pending & _EXIT_REQUESTS)


def running_children(tid: int) -> list[int]:
    """Return the thread's children whose exit would interrupt it with SIGCHLD."""
    if not _handled(tid) & _mask(signal.SIGCHLD):
        return []
    return [child for child in procfs.children(tid) if not procfs.is_zombie_or_gone(child)]


def is_explained_by(children: Iterable[int]) -> bool:
    """Return whether one of these has exited, and not by a request that its parent may have got too, as with Ctrl-C."""
    exited = [child for child in children if procfs.is_zombie_or_gone(child)]
    return bool(exited) and not any(map(_was_asked_to_exit, exited))


def _was_asked_to_exit(child: int) -> bool:
    try:
        (status,) = procfs.stat_numbers(child, procfs.STAT_EXIT_CODE)
    except OSError:  # it has been reaped, so the handler of SIGCHLD has run
        return False
    number = os.WTERMSIG(status) if os.WIFSIGNALED(status) else os.WEXITSTATUS(status) - 128
    return number in _EXIT_SIGNALS


def _handled(tid: int) -> int:
    try:
        return procfs.dispositions(tid).handled
    except OSError:  # it has exited
        return 0
