"""Runs the proxy of a copy that uses Docker, and is its link to the machine (`features/docker/link.py`).

The runner holds the copy's socket, so clients wait while the proxy restarts. The containers outlast the proxy, and stop
only when the copy does.
"""

import os
import signal
import socket
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

from appswitch.app import docker_plan
from appswitch.app.command import run_arguments
from appswitch.app.parts.readiness import Observation, ObservedListener, ObservedProgram
from appswitch.app.plan import Part, Plan
from appswitch.app.runner.docker_clients import DockerClients
from appswitch.app.runner.docker_gateways import GatewayPorts
from appswitch.app.runner.part_process import PartProcess
from appswitch.app.runner.stopper import Stopper, StopRequest
from appswitch.app.store import docker_status
from appswitch.app.store.docker_status import DockerStatus
from appswitch.control import wire
from appswitch.control.paths import RunDir
from appswitch.features.docker import housekeeping, link, servers
from appswitch.features.docker.link import RunningContainer
from appswitch.features.docker.settings import DockerError, DockerSettings
from appswitch.linux import libc
from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.events.event_loop import EventLoop
from appswitch.model.states import UP
from appswitch.util.limits.bounded_dict import BoundedDict
from appswitch.util.text import diagnostics

#: Seconds after which a proxy that reads no message is replaced, and the least between two starts.
_SEND_TIMEOUT, _MIN_LIFETIME = 10.0, 1.0
#: Beyond this number, the oldest warning may be logged again.
_MAX_REMEMBERED_WARNINGS = 256


class DockerProxy:
    """The proxy of one runner. `report` logs a text for the part with a key, or for the whole copy with "".

    It takes over `listener`, the copy's socket.
    `observe` asks the switch, and passes the answer to `on_observation`. `on_change` requests a call of `update`.
    """

    def __init__(
        self,
        loop: EventLoop,
        run_dir: RunDir,
        plan: Plan,
        settings: DockerSettings,
        listener: int,
        stopper: Stopper,
        report: Callable[[str, str], None],
        observe: Callable[[], object],
        on_change: Callable[[], None],
    ) -> None:
        self._loop, self._run_dir, self._plan, self._settings = loop, run_dir, plan, settings
        self._stopper, self._report, self._observe, self._on_change = stopper, report, observe, on_change
        self._clients = DockerClients(run_dir, plan.digest)
        self._warned = BoundedDict[str, None](_MAX_REMEMBERED_WARNINGS)
        self._child: PartProcess | None = None
        self._link: socket.socket | None = None
        self._reader = wire.MessageReader(wire.REPLY_LIMIT)
        self._last_lines = deque[str](maxlen=3)
        self._acceptor = Acceptor(loop, listener, self._on_client)
        self._gateway_ports = GatewayPorts(self._send, self._warn)
        self._part_ports: set[int] = set()
        self._start_at = 0.0
        #: The addresses at which containers call the parts.
        self.gateways: Sequence[str] = ()
        self.containers: Sequence[RunningContainer] = ()
        #: Whether the ports of the containers that exist are on the copy's localhost, so that parts may start.
        self.is_ready = False
        #: Why the proxy cannot start. The next `adopt` clears it.
        self.failure = ""

    def adopt(self, plan: Plan, observation: Observation) -> None:
        """Take a new plan, and replace a proxy that has other options, or that the switch does not know."""
        is_lost = self.is_ready and all(self._child and each.pid != self._child.pid for each in observation.programs)
        if is_lost or docker_plan.proxy_options(plan) != docker_plan.proxy_options(self._plan):
            self._end_process()
        self._plan, self.failure = plan, ""
        self._warned.clear()
        if not self.is_ready:
            self._acceptor.stop()

    def update(self, shell: Mapping[str, str], is_switch_down: Callable[[], bool]) -> float | None:
        """Replace a proxy that has exited. Return the time of the next attempt, if that is not due yet."""
        if self._child and self._child.exit_code is not None:
            was_ready = self.is_ready
            self._end_process()
            if not was_ready:
                self._fail(" ".join(self._last_lines).removeprefix("appswitch: ") or "it has exited")
        if self._child or self.failure:
            return None
        if time.monotonic() >= self._start_at:
            self._start_at = time.monotonic() + _MIN_LIFETIME
            self._observe()
            if is_switch_down():  # `run` would start one
                self.containers = ()
            else:
                self._start(shell)
                return None
        return self._start_at

    def on_observation(self, observation: Observation) -> None:
        """Serve the ports on which the parts listen now at the containers' gateways."""
        name, own_label = self._plan.name, docker_plan.proxy_label(self._plan)
        local = (each for each in observation.listeners if not each.host and each.protocol == "tcp")
        self._part_ports = {each.port for each in local if each.name == name and each.label != own_label}
        self._gateway_ports.update(self.gateways, self._part_ports)

    def with_container_ports(self, observation: Observation, part: Part, program: ObservedProgram) -> Observation:
        """Count a container's server as a listener of the part that has started it, or that waits for its port."""
        listeners = [
            ObservedListener(part.host, part.label, "", program.number, port, "tcp", UP, loopback=False)
            for container in self.containers
            if container.part == part.key or any(port in part.ports for port, _ in container.ports)
            for port in servers.serving_ports(container)
            if container.part == part.key or port in part.ports
        ]
        return observation._replace(listeners=(*observation.listeners, *listeners))

    def finish(self, timeout: float | None) -> None:
        """End the proxy, and stop the containers. If that fails, the status remains, and `app down` tries again."""
        self._end_process()
        os.close(self._acceptor.fd)
        try:
            stopped = housekeeping.stop_containers(self._settings, timeout)
        except DockerError as error:
            self._warn(f"the containers were not stopped, because {error}")
            return
        docker_status.remove(self._settings)
        if stopped:
            self._report("", f"stopped {', '.join(stopped)}")

    def _start(self, shell: Mapping[str, str]) -> None:
        application = link.CopyInSwitch(self._run_dir.path, self._plan.name)
        command = link.command(self._settings, docker_plan.opened_ports(self._plan), application)
        arguments = run_arguments(self._run_dir, docker_plan.proxy_options(self._plan).arguments(), command)
        self._last_lines.clear()
        try:
            docker_status.write(DockerStatus(self._settings, self.containers))
            self._link, far = socket.socketpair()
            with far:
                self._child = PartProcess(
                    self._loop,
                    arguments,
                    "/",
                    shell,
                    stdin=far.fileno(),
                    on_lines=self._on_lines,
                    on_change=self._on_change,
                )
        except OSError as error:
            self._close_link()
            self._fail(f"{error.strerror} at {error.filename or self._settings.socket}")
            return
        self._link.settimeout(_SEND_TIMEOUT)
        self._loop.on_readable(self._link.fileno(), self._on_readable)

    def _fail(self, reason: str) -> None:
        self.failure = f"the copy's Docker socket cannot be served: {reason}"
        self.containers = ()
        self._warn(self.failure)
        self._acceptor.start()  # its clients are closed, and do not wait

    def _end_process(self) -> None:
        self._close_link()
        if child := self._child:
            os.kill(child.pid, signal.SIGKILL)  # it has not been reaped, so the pid is still its own
            self._stopper.stops[child] = StopRequest(key="", name=None, needs=(), is_cleanup=True)
        self._child, self.is_ready = None, False

    def _close_link(self) -> None:
        if self._link is not None:
            self._loop.forget(self._link.fileno())
            self._link.close()
        self._acceptor.stop()
        self._link, self._reader, self.gateways = None, wire.MessageReader(wire.REPLY_LIMIT), ()
        self._gateway_ports = GatewayPorts(self._send, self._warn)

    def _send(self, message: wire.Message, fds: Sequence[int] = ()) -> None:
        if self._link is not None:
            try:
                wire.send(self._link, message, fds)
            except OSError:  # the proxy exits when it notices that
                self._link.shutdown(socket.SHUT_RDWR)

    def _on_client(self, fd: int, _address: object) -> None:
        with socket.socket(fileno=fd) as connection, suppress(OSError):
            if (label := self._clients.admit(connection)) is None:
                self._warn("the copy's Docker socket has refused another user, a sandbox, or another allow list")
                return
            key = next((key for key, part in self._plan.parts.items() if part.label == label), "")
            self._send({"op": "client", "part": key}, [fd])

    def _on_readable(self) -> None:
        assert self._link is not None
        try:
            self._reader.receive(self._link)
        except OSError:  # the proxy is exiting
            self._close_link()
            return
        while received := self._reader.take():
            match received[0]:
                case {"op": "state", "containers": rows, "gateways": gateways, "clients": clients}:
                    self._clients.containers = clients
                    self._on_state([RunningContainer.from_json(row) for row in rows], gateways)
                case {"op": "warning", "part": key, "text": text}:
                    self._warn(text, key)
                case {"op": "note", "part": key, "pid": pid, "text": text}:
                    if key or not _write_to_terminal(pid, text):  # `app up` prints what is logged for a part
                        self._report(key, text)

    def _on_state(self, containers: Sequence[RunningContainer], gateways: Sequence[str]) -> None:
        if containers != self.containers or not self.is_ready:
            self.containers, self.is_ready = containers, True
            self._acceptor.start()
            with suppress(OSError):  # only `app ps` depends on it
                docker_status.write(DockerStatus(self._settings, containers))
            self._on_change()
        if gateways != list(self.gateways):
            self.gateways = gateways
            self._observe()
        self._send({"op": "done"})

    def _on_lines(self, lines: list[str]) -> None:
        self._last_lines += lines
        for line in lines if self.is_ready else ():
            self._warn(line)

    def _warn(self, text: str, key: str = "") -> None:
        if text not in self._warned:
            self._warned[text] = None
            self._report(key, f"warning: {text}")


def _write_to_terminal(pid: int, text: str) -> bool:
    """Write a line to the standard error of a process, if that is a terminal. Return whether it was written."""
    with suppress(OSError):
        if os.readlink(path := f"/proc/{pid}/fd/2").startswith("/dev/pts/"):
            with libc.closing_fd(os.open(path, os.O_WRONLY | os.O_NOCTTY | os.O_NONBLOCK)) as terminal:
                return os.write(terminal, diagnostics.line(text)) > 0
    return False
