"""One instance of an application's part (an entry of app.toml) in the runner: its state, and its current process."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from appswitch.app import status
from appswitch.app.parts.readiness import ObservedProgram
from appswitch.app.plan import Part
from appswitch.app.runner.part_process import PartProcess
from appswitch.app.runner.polling import CpuActivity
from appswitch.app.sandbox.settings import SandboxSettings
from appswitch.app.status import InstanceStatus
from appswitch.model.apps.url_names import localhost_url
from appswitch.model.states import FAILING


class InstanceUpdate(NamedTuple):
    """What an outdated instance is to be replaced with. Without a `part`, it is to be removed."""

    part: Part | None
    shell: Mapping[str, str]
    sandbox: SandboxSettings | None
    is_forced: bool = False  # its restart was requested although its part was unchanged


@dataclass(slots=True, eq=False)
class PartInstance:
    """One instance of a part, kept across the restarts after its crashes. A deploy replaces it with a new one."""

    part: Part
    number: int  # counts from 1
    shell: Mapping[str, str]  # the variables of the command that has started it
    sandbox: SandboxSettings | None  # as that command has planned it, with the folder of its release
    state: str = status.WAITING
    detail: str = ""
    child: PartProcess | None = None  # set while its process runs and is not being stopped
    activity: CpuActivity | None = None
    failures: int = 0  # consecutive ones
    restart_at: float = 0.0
    slow_start_reported: bool = False
    advice: str = ""  # what was last said about how to end its wait
    opened: dict[int, bool] = field(default_factory=dict)  # of a Procfile: whether each port tried could be opened
    last_lines: tuple[str, ...] = ()
    notices: list[str] = field(default_factory=list)  # from the switch, about the current process
    hints: tuple[str, ...] = ()
    observed: ObservedProgram | None = None  # what the switch last said about its process
    ready_at: float = 0.0  # when it last became ready, or 0
    update: InstanceUpdate | None = None  # set while it is outdated
    is_on_trial: bool = False  # a rolling restart relies on it, and has not finished

    @property
    def is_returning(self) -> bool:
        """Whether it has been ready before, and is about to be started again as it was."""
        return self.ready_at > 0 and self.state in (status.RESTARTING, status.WAITING)

    @property
    def is_in_use(self) -> bool:
        """Whether `app up` keeps it if its part is unchanged."""
        return self.child is not None or self.state == status.DONE or self.is_returning

    @property
    def is_pending(self) -> bool:
        """Whether it may still become ready."""
        return bool(status.unsettled([self.status()], [self.part.key]))

    @property
    def is_healthy(self) -> bool:
        return self.state == status.READY and self.observed is not None and self.observed.health not in FAILING

    @property
    def name(self) -> str:
        return self.part.instance_names[self.number - 1]

    def status(self, stopping: PartProcess | None = None) -> InstanceStatus:
        """Return the instance's status. `stopping` is its previous process, if that is still being stopped."""
        part, child = self.part, self.child or stopping
        ports = [*part.opens, *(port for port, is_open in self.opened.items() if is_open)]
        urls = [localhost_url(part.host, port) for port in dict.fromkeys(ports)] if self.child else []
        detail = "for its previous process to stop" if stopping and self.state == status.WAITING else self.detail
        if self.child and self.child.prompt:
            detail = f"at the prompt {self.child.prompt.strip()}: use `appswitch app attach {part.key}`"
        return InstanceStatus(
            key=part.key,
            name=self.name,
            label=part.label,
            needs=part.needs,
            state=status.STOPPING if stopping and self.state == status.STOPPED else self.state,
            detail=detail,
            pid=child.pid if child else None,
            process=child.key if child else None,
            namespace=child.tree.namespace if child else 0,
            urls=list(map(self.observed.corrected_url, urls)) if self.observed else urls,
            failures=self.failures,
            last_lines=self.last_lines,
            stop_signal=part.stop_signal,
            hints=self.hints,
            stop_timeout=part.stop_timeout,
            is_outdated=self.update is not None,
        )
