"""The runner's state for one instance of an application's part, kept across its restarts."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field

from appswitch.app import status
from appswitch.app.plan import Part, url
from appswitch.app.runner.child import PartProcess
from appswitch.app.runner.rules import CpuActivity
from appswitch.app.status import InstanceStatus

MAX_LAST_LINES = 20


@dataclass(slots=True, eq=False)
class PartInstance:
    """One instance of a part.

    `child` is set while its process runs and is not being stopped. `failures` counts consecutive failures. For a part
    that opens any port it listens on, `opened` maps each port that was tried to whether opening succeeded.
    """

    part: Part
    number: int
    state: str = status.WAITING
    detail: str = ""
    child: PartProcess | None = None
    activity: CpuActivity | None = None
    failures: int = 0
    restart_at: float = 0.0
    slow_start_reported: bool = False
    opened: dict[int, bool] = field(default_factory=dict)
    output: deque[str] = field(default_factory=lambda: deque(maxlen=MAX_LAST_LINES))
    last_lines: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        return self.part.instance_names[self.number - 1]

    def status(self, stopping: PartProcess | None = None) -> InstanceStatus:
        """Return the instance's status. `stopping` is its previous process, if that is still being stopped."""
        part, child = self.part, self.child or stopping
        ports = [*part.opens, *(port for port, is_open in self.opened.items() if is_open)]
        return InstanceStatus(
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
