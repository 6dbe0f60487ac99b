"""Decides which processes of a stopping program get SIGTERM next. This module does no I/O.

The signal moves down the process tree only where no parent handles it. Signalling all at once would break a graceful
shutdown: PostgreSQL's first process waits for open sessions, but a backend that gets SIGTERM aborts its session.
"""

from collections.abc import Collection

from appswitch.linux.process.program_processes import ProcessInfo


def next_targets(
    tree: list[ProcessInfo], first: int, original: Collection[str], signalled: Collection[str], *, overdue: bool
) -> list[ProcessInfo]:
    """Return the processes to signal. `first` is the process ID of `run`, and `overdue` is set after the grace period.

    `original` has the keys of the processes that ran when the stop began. Later ones may be part of the shutdown.
    """
    by_pid = {process.pid: process for process in tree}

    def is_due(process: ProcessInfo) -> bool:
        parent = by_pid.get(process.parent)
        if process.pid == first:
            return True
        if process.key not in original:
            return parent is None and first not in by_pid
        if parent is None:
            return overdue or first not in by_pid
        if process.forked:  # a worker process, which its parent stops
            return overdue and parent.ignores_sigterm
        return overdue

    return [process for process in tree if process.key not in signalled and is_due(process)]
