"""The states of a part's instances, as the runner reports and saves them. Pure."""

from __future__ import annotations

import signal
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

#: WAITING for what it needs; BLOCKED because that has failed; RESTARTING after a delay.
WAITING, BLOCKED, STARTING, READY, RESTARTING = "waiting", "blocked", "starting", "ready", "restarting"
#: DONE: a step that runs once has succeeded. EXITED: any other part has exited with 0.
STOPPING, STOPPED, DONE, EXITED, FAILED = "stopping", "stopped", "done", "exited", "failed"
#: Only commands see these (`diagnosis`). Its runner was killed; it has no switch; the runner did not start it.
ORPHANED, DISCONNECTED, RUNNING = "orphaned", "disconnected", "running"

#: A part that keeps restarting counts as failed after this many starts.
MAX_FAILED_STARTS = 3


class Status(NamedTuple):
    """One instance. `name`: its key, with its number if there are several. `process`: as `Process.key`.

    `failures`: in a row. `last_lines`: of its output, after a failure.
    """

    key: str
    name: str
    label: str
    needs: Sequence[str]
    state: str
    detail: str
    pid: int | None
    process: str | None = None
    namespace: int = 0
    urls: Sequence[str] = ()
    failures: int = 0
    last_lines: Sequence[str] = ()
    stop_signal: int = signal.SIGTERM

    @classmethod
    def from_json(cls, row: Mapping[str, Any]) -> Status:
        return cls(*(row[field] for field in cls._fields))

    @property
    def has_failed(self) -> bool:
        looping = self.state in (RESTARTING, WAITING, STARTING) and self.failures >= MAX_FAILED_STARTS
        return self.state == FAILED or looping

    @property
    def is_good(self) -> bool:
        return self.state in (READY, DONE, EXITED)


def unsettled(rows: Iterable[Status], keys: Collection[str]) -> list[Status]:
    """The instances of these parts that may still become ready."""
    on_the_way = (WAITING, STARTING, RESTARTING, STOPPING)
    return [row for row in rows if row.key in keys and row.state in on_the_way and not row.has_failed]
