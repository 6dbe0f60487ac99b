"""Gives a running copy its own Docker: holds its socket, and starts the proxy once a client or a container needs it.

Until then, the copy costs a socket and a request for the engine's events. While the proxy cannot start, because the
engine is down or cannot be separated, each client is told why.
"""

import os
import socket
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto

from appswitch.app import docker_plan, docker_programs
from appswitch.app.parts.readiness import Observation, ObservedProgram
from appswitch.app.plan import Part, Plan
from appswitch.app.runner import docker_covers, docker_socket
from appswitch.app.runner.docker_engine_watch import EngineWatch
from appswitch.app.runner.docker_proxy import DockerProxy
from appswitch.app.runner.stopper import Stopper
from appswitch.app.store import docker_owners, docker_status
from appswitch.app.store.docker_status import DockerStatus
from appswitch.app.store.registry import CopyRegistry
from appswitch.control import state_homes
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.features.docker import housekeeping
from appswitch.features.docker.settings import DockerError, DockerSettings
from appswitch.launch import host_files
from appswitch.linux.events.event_loop import EventLoop

#: Seconds for which the parts wait to learn whether the copy has containers.
_ENGINE_TIMEOUT = 3.0


class ServingState(Enum):
    """What happens to the clients of the socket.

    CLOSED  -> IDLE     the first plan has arrived
    IDLE    -> WAKING   a client has connected
    WAKING  -> IDLE     the proxy cannot start, so the waiting clients were refused
    WAKING  -> SERVED   the engine is up
    IDLE    -> SERVED   the copy has a container
    """

    CLOSED = auto()
    IDLE = auto()
    WAKING = auto()
    SERVED = auto()


class CopyDocker:
    """The Docker of one runner. The callbacks are those of `DockerProxy`, but `observe` returns the switch's answer."""

    def __init__(
        self,
        loop: EventLoop,
        run_dir: RunDir,
        plan: Plan,
        settings: DockerSettings,
        stopper: Stopper,
        report: Callable[[str, str], None],
        observe: Callable[[], Observation],
        on_change: Callable[[], None],
    ) -> None:
        self._loop, self._run_dir, self._plan, self.settings = loop, run_dir, plan, settings
        self._stopper, self._report, self._observe, self._on_change = stopper, report, observe, on_change
        self._state = ServingState.CLOSED
        self._listener: socket.socket | None = None
        self._proxy: DockerProxy | None = None
        self._engine = EngineWatch(loop, settings.engine, self._on_engine)
        self._engine_socket = host_files.file_id(os.path.realpath(settings.engine))
        self._has_engine_event = False
        self._engine_deadline = 0.0
        self._told = ""

    @property
    def is_in_use(self) -> bool:
        return self._proxy is not None

    @property
    def is_ready(self) -> bool:
        """Whether the ports of the containers that exist are on the copy's localhost, so that parts may start."""
        if self._proxy:
            return self._proxy.is_ready
        return self._state is not ServingState.CLOSED and time.monotonic() >= self._engine_deadline

    @property
    def failure(self) -> str:
        return self._proxy.failure if self._proxy else ""

    @property
    def gateways(self) -> Sequence[str]:
        return self._proxy.gateways if self._proxy else ()

    def adopt(self, plan: Plan, observation: Observation) -> None:
        self._plan = plan
        if self._proxy:
            self._proxy.adopt(plan, observation)

    def on_observation(self, observation: Observation) -> None:
        if self._proxy:
            self._proxy.on_observation(observation)

    def with_container_ports(self, observation: Observation, part: Part, program: ObservedProgram) -> Observation:
        return self._proxy.with_container_ports(observation, part, program) if self._proxy else observation

    def update(self, shell: Mapping[str, str], is_switch_down: Callable[[], bool]) -> float | None:
        """Do what is due. Return the time at which the next call is, if any."""
        if self._state is ServingState.CLOSED:
            self._open(shell)
        if self._has_engine_event:
            self._has_engine_event = False
            self._renew_covers()
            if self._state is ServingState.WAKING:
                self._serve_clients()
            elif self._state is ServingState.IDLE:
                self._look_for_containers()
        if self._proxy:
            return self._proxy.update(shell, is_switch_down)
        return self._engine_deadline if time.monotonic() < self._engine_deadline else None

    def finish(self, timeout: float | None) -> None:
        """Close the socket, and stop the containers."""
        self._engine.close()
        if self._proxy:
            self._proxy.finish(timeout)
        elif self._listener:
            self._loop.forget(self._listener.fileno())
            self._listener.close()
            docker_status.remove(self.settings)

    def _open(self, shell: Mapping[str, str]) -> None:
        self._state = ServingState.IDLE
        try:
            self._listener = docker_socket.listen(self.settings.socket)
            docker_status.write(DockerStatus(self.settings, has_proxy=False))
        except OSError as error:  # the programs then reach no engine
            self._warn(f"Docker fails in this copy, because {self.settings.socket} cannot be made ({error.strerror})")
            return
        try:
            docker_status.link_for_terminal(self.settings)
        except OSError as error:
            self._warn(f"Docker fails under `appswitch app env`, because no link can be made ({error.strerror})")
        docker_covers.create_locks(docker_programs.lock_covers(self.settings, shell))
        self._loop.on_readable(self._listener.fileno(), self._on_client)
        if not self.settings.refusal:
            self._engine_deadline = time.monotonic() + _ENGINE_TIMEOUT
            self._engine.connect()

    def _on_engine(self) -> None:
        self._has_engine_event = True
        self._on_change()

    def _on_client(self) -> None:
        assert self._listener is not None
        if self.settings.refusal:
            docker_socket.refuse_waiting(self._loop, self._listener, self.settings.refusal)
            return
        self._loop.forget(self._listener.fileno())
        self._state = ServingState.WAKING
        self._engine.connect(wake=True)
        self._on_engine()

    def _serve_clients(self) -> None:
        assert self._listener is not None
        if reason := self._engine.problem or (self._start_proxy() if self._engine.is_up else ""):
            self._state, self._engine_deadline = ServingState.IDLE, 0.0
            self._loop.on_readable(self._listener.fileno(), self._on_client)
            docker_socket.refuse_waiting(self._loop, self._listener, reason)

    def _look_for_containers(self) -> None:
        if self._engine.is_up or self._engine.problem:
            self._engine_deadline = 0.0
        if not self._engine.is_up:
            return
        with suppress(DockerError, OSError):  # the engine is stopping
            survey = housekeeping.survey(self.settings)
            if survey.has_containers:
                self._start_proxy()
            elif not survey.other_ports <= set(self.settings.other_ports):
                other_ports = tuple(sorted(survey.other_ports.union(self.settings.other_ports)))
                self.settings = self.settings._replace(other_ports=other_ports)
                docker_status.write(DockerStatus(self.settings, has_proxy=False))

    def _start_proxy(self) -> str:
        """Return why the proxy cannot start, or ""."""
        assert self._listener is not None
        home = docker_status.home_of(self.settings)
        homes = list(dict.fromkeys([home, *state_homes.known(os.environ, [self._run_dir])]))
        try:
            if self.settings.record:  # a command of the previous release names none
                self.settings, notice = docker_owners.settle(CopyRegistry(homes), self.settings)
                if notice:
                    self._report("", notice)
            state_homes.record(home, self._run_dir, permanently=True)  # so that every sandbox can hide the socket
        except SwitchError as error:
            self._warn(str(error))
            return str(error)
        self.settings = self.settings._replace(is_expected=True)
        self._state = ServingState.SERVED
        self._loop.forget(self._listener.fileno())
        self._proxy = DockerProxy(
            self._loop,
            self._run_dir,
            self._plan,
            self.settings,
            self._listener.detach(),
            self._stopper,
            self._report,
            self._observe,
            self._on_change,
        )
        return ""

    def _renew_covers(self) -> None:
        """Cover the engine's socket again, if that may be a new one."""
        current = host_files.file_id(os.path.realpath(self.settings.engine))
        if current is not None and current != self._engine_socket:
            proxy = docker_plan.proxy_label(self._plan)
            programs = self._observe().own_programs(self._plan.digest)
            namespaces = {program.namespace for program in programs if program.label != proxy}
            docker_covers.renew(namespaces, docker_programs.socket_covers(self.settings))
        self._engine_socket = current if self._engine.is_up else None  # a new socket may get the same number

    def _warn(self, text: str) -> None:
        if text != self._told:
            self._told = text
            self._report("", f"warning: {text}")
