"""Judges whether a signal may have asked a process to exit while `--wait-for` holds one of its threads.

An event loop's handler only notes the signal, so the loop must run again before the program can exit. The kernel does
not report which signal has interrupted a call. The judgement therefore rests on the signals that the process handles.
"""

from __future__ import annotations

import signal

from appswitch.linux.process import procfs


def _mask(*numbers: int) -> int:
    return sum(1 << number - 1 for number in numbers)


_TERM = _mask(signal.SIGTERM)
_EXIT_REQUESTS = _TERM | _mask(signal.SIGINT, signal.SIGHUP, signal.SIGQUIT)
#: A thread causes these itself, so they do not interrupt a held call.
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


def _handled(tid: int) -> int:
    try:
        return procfs.dispositions(tid).handled
    except OSError:  # it has exited
        return 0
