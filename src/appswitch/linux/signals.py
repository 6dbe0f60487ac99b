"""Reads which signals another process ignores or handles (proc_pid_stat(5))."""

from __future__ import annotations

from typing import NamedTuple

_SIGIGNORE_FIELD, _SIGCATCH_FIELD = 30, 31  # indexes of the fields after the command name


class Dispositions(NamedTuple):
    """Bit masks of signals, in which bit 0 is signal 1. Real-time signals are not included."""

    ignored: int
    handled: int

    def are_default(self, number: int) -> bool:
        """Return whether this signal is neither ignored nor handled."""
        return not (self.ignored | self.handled) >> number - 1 & 1


def dispositions(tid: int) -> Dispositions:
    """Return the signal dispositions of a thread's process. Raises OSError if it has exited."""
    with open(f"/proc/{tid}/stat", "rb", 0) as file:  # twice as fast as reading "status"
        data = file.read()
    fields = data[data.rindex(b")") + 2 :].split()
    return Dispositions(int(fields[_SIGIGNORE_FIELD]), int(fields[_SIGCATCH_FIELD]))
