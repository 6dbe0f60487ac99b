"""Tells a signal tracer when the program's own debuggers have exited, so that it can trace their threads again.

An earlier moment is not safe: a debugger may be about to attach to a thread that the tracer has just left for it.
"""

from collections.abc import Callable

from appswitch.linux.events.timers import Timer, Timers
from appswitch.linux.process import program_processes

#: Seconds between checks. This also limits how often short-lived debuggers, such as LeakSanitizer, cause a search.
_CHECK_INTERVAL = 0.25


class Debuggers:
    """The processes for which the tracer has detached. `on_all_exited` is called whenever none of them is left."""

    def __init__(self, timers: Timers, on_all_exited: Callable[[], None]) -> None:
        self._on_all_exited = on_all_exited
        self._pids: set[int] = set()
        self._timer = Timer(timers, self._check)

    def __bool__(self) -> bool:
        return bool(self._pids)

    def add(self, caller: int, *, is_traceme: bool) -> None:
        """Record the debugger of a thread's ptrace() call. For PTRACE_TRACEME, that is the caller's parent."""
        self._pids.update(program_processes.status_numbers(caller, b"PPid:" if is_traceme else b"Tgid:"))
        if not self._timer.pending:
            self._timer.start(_CHECK_INTERVAL)

    def _check(self) -> None:
        self._pids = {pid for pid in self._pids if program_processes.find(pid) is not None}
        if self._pids:
            self._timer.start(_CHECK_INTERVAL)
        else:
            self._on_all_exited()
