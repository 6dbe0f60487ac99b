"""One instance of a part on this host, across its restarts."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field

from appswitch.app import status
from appswitch.app.plan import Part, url
from appswitch.app.runner.child import Child
from appswitch.app.runner.rules import Activity
from appswitch.app.status import Status

LAST_LINES = 20


@dataclass(slots=True, eq=False)
class Instance:
    """`child`: while its first process runs and is wanted. `failures`: in a row.

    `opened`: for a part that opens any port, each that was tried, and whether that succeeded.
    """

    part: Part
    number: int
    state: str = status.WAITING
    detail: str = ""
    child: Child | None = None
    activity: Activity | None = None
    failures: int = 0
    restart_at: float = 0.0
    was_reported: bool = False
    opened: dict[int, bool] = field(default_factory=dict)
    output: deque[str] = field(default_factory=lambda: deque(maxlen=LAST_LINES))
    last_lines: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        return self.part.instance_names[self.number - 1]

    def status(self, stopping: Child | None = None) -> Status:
        """`stopping`: its last process, if that is still being ended."""
        part, child = self.part, self.child or stopping
        ports = [*part.opens, *(port for port, is_open in self.opened.items() if is_open)]
        return Status(
            key=part.key,
            name=self.name,
            label=part.label,
            needs=part.needs,
            state=status.STOPPING if stopping and self.state == status.STOPPED else self.state,
            detail=self.detail,
            pid=child.pid if child else None,
            process=child.key if child else None,
            namespace=child.tree.namespace if child else 0,
            urls=[url(part.host, port) for port in dict.fromkeys(ports)] if self.child else [],
            failures=self.failures,
            last_lines=self.last_lines,
            stop_signal=part.stop_signal,
        )
