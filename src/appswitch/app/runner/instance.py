"""One instance of an application's part (an entry of app.toml) in the runner: its state, and its current process."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from appswitch.app import servers, status
from appswitch.app.parts.readiness import ObservedProgram
from appswitch.app.plan import Part
from appswitch.app.runner.daemons import DaemonWatch
from appswitch.app.runner.part_process import PartProcess
from appswitch.app.runner.polling import CpuActivity
from appswitch.app.sandbox.settings import SandboxSettings
from appswitch.app.status import InstanceStatus
from appswitch.app.usual_ports import WAIT_TIME, UsualPorts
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
    printed_ports: set[int] = field(default_factory=set)  # of its listeners, those for which it has printed a URL
    fixed_ports: set[int] = field(default_factory=set)  # of its servers, when its command was last seen running
    early_ports: set[int] = field(default_factory=set)  # those of them that it had soon enough to be awaited
    next_ports: UsualPorts | None = None  # of a start command that has listened
    daemon: DaemonWatch | None = None  # set once its command has exited and left a server
    last_lines: tuple[str, ...] = ()
    notices: list[str] = field(default_factory=list)  # from the switch, about the current process
    hints: tuple[str, ...] = ()
    observed: ObservedProgram | None = None  # what the switch last said about its process
    ready_at: float = 0.0  # when it last became ready, or 0
    update: InstanceUpdate | None = None  # set while it is outdated
    is_on_trial: bool = False  # a rolling restart relies on it, and has not finished

    @property
    def is_alive(self) -> bool:
        """Whether its command runs, or the server that this has left in the background."""
        return self.child is not None and (self.child.exit_code is None or self.daemon is not None)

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

    @property
    def usual_ports(self) -> UsualPorts:
        return UsualPorts(*self.part.usual_ports)

    def url(self, port: int) -> str:
        url = localhost_url(self.part.host, port)
        return self.observed.corrected_url(url) if self.observed else url

    def forget_process(self) -> None:
        """Reset what describes its last process, before the next one starts."""
        self.advice, self.slow_start_reported = "", False
        self.activity = self.daemon = None
        self.opened = {}
        self.printed_ports, self.fixed_ports, self.early_ports = set(), set(), set()
        self.notices.clear()

    def note_ports(self, ports: set[int], age: float) -> None:
        """Note the fixed ports of a start command that was started `age` seconds ago, for its next start."""
        usual = self.usual_ports
        is_early = age <= WAIT_TIME or self.early_ports.isdisjoint(servers.without_databases(ports))
        self.early_ports |= ports if is_early else ports & usual.all
        if ports and self.state != status.STARTING:
            self.next_ports = usual.after(ports & self.early_ports)

    def status(self, stopping: PartProcess | None = None) -> InstanceStatus:
        """Return the instance's status. `stopping` is its previous process, if that is still being stopped."""
        part, child = self.part, self.child or stopping
        ports = [*part.opens, *(port for port, is_open in self.opened.items() if is_open)]
        detail = "for its previous process to stop" if stopping and self.state == status.WAITING else self.detail
        if self.child and self.daemon and self.state == status.READY:
            detail = "its command has left it in the background"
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
            urls=[self.url(port) for port in dict.fromkeys(ports)] if self.child else [],
            failures=self.failures,
            last_lines=self.last_lines,
            stop_signal=part.stop_signal,
            hints=self.hints,
            stop_timeout=part.stop_timeout,
            is_outdated=self.update is not None,
            usual_ports=self.next_ports or part.usual_ports,
        )
