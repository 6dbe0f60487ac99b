"""Runs the *dialers* of a copy: the programs that make the connections of its browser windows (`browse/`)."""

import os
import signal
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

from appswitch.app.command import run_arguments
from appswitch.app.options import PartOptions
from appswitch.app.plan import Plan
from appswitch.app.runner.part_process import PartProcess
from appswitch.app.runner.stopper import Stopper, StopRequest
from appswitch.control.paths import RunDir
from appswitch.features.apps import browse
from appswitch.features.apps.browse.pages import TRUST_VARIABLE
from appswitch.features.apps.browse.upstream import UpstreamProxies
from appswitch.linux.events.event_loop import EventLoop
from appswitch.model.apps import app_tags
from appswitch.model.options import host_ports
from appswitch.model.options.program_spec import ProgramSpec
from appswitch.util.limits.bounded_dict import BoundedDict

_COMMAND = (sys.executable, "-IS", os.path.join(os.path.dirname(os.path.abspath(browse.__file__)), "__main__.py"))
#: Beyond this number, the oldest line may be logged again.
_MAX_REMEMBERED_LINES = 256


@dataclass(eq=False)
class Dialers:
    """The dialers of one runner. `report` logs a line of theirs."""

    _loop: EventLoop
    _run_dir: RunDir
    _stopper: Stopper
    _report: Callable[[str], None]
    _on_exit: Callable[[], None]
    _running: list[PartProcess] = field(default_factory=list)
    #: What has been logged. A dialer that cannot start is started again for each connection of the browser.
    _reported: BoundedDict[str, None] = field(default_factory=lambda: BoundedDict(_MAX_REMEMBERED_LINES))

    def start(self, plan: Plan, proxy_fd: int, shell: Mapping[str, str]) -> None:
        """Start a dialer for a proxy's socket, as `app run` would in `shell`, but without the copy's variables."""
        options = plan.options.with_tag(app_tags.MANAGED)
        if plan.sandbox is None and not options.values(ProgramSpec.egress_allow):
            options = _with_local_proxies(options, shell)
        variables = {TRUST_VARIABLE: shell[TRUST_VARIABLE]} if TRUST_VARIABLE in shell else {}
        launch = plan.launch(options, plan.sandbox.folder if plan.sandbox else "/", shell, variables)
        arguments = run_arguments(self._run_dir, launch.options, _COMMAND)
        try:
            dialer = PartProcess(
                self._loop,
                arguments,
                launch.folder,
                launch.env,
                stdin=proxy_fd,
                on_lines=self.report,
                on_change=self._on_exit,
            )
        except OSError as error:
            self.report([f"its connections fail, because no program can start in {launch.folder}: {error.strerror}"])
        else:
            self._running.append(dialer)

    def has(self, pid: int) -> bool:
        return any(dialer.pid == pid for dialer in self._running)

    def report(self, lines: list[str]) -> None:
        for line in lines:
            if line not in self._reported:
                self._reported[line] = None
                self._report(line)

    def remove_exited(self) -> None:
        for dialer in [dialer for dialer in self._running if dialer.exit_code is not None]:
            self._remove(dialer)

    def stop(self) -> None:
        """Kill all dialers, and so reset their connections. A proxy asks for a new one when it has its next client."""
        self._reported.clear()
        for dialer in list(self._running):
            os.kill(dialer.pid, signal.SIGKILL)  # it has not been reaped, so the pid is still its own
            self._remove(dialer)

    def _remove(self, dialer: PartProcess) -> None:
        self._running.remove(dialer)
        self._stopper.stops[dialer] = StopRequest(key="", name=None, needs=(), is_cleanup=True)


def _with_local_proxies(options: PartOptions, shell: Mapping[str, str]) -> PartOptions:
    """Add as host ports those of the shell's proxies on localhost. Such a proxy would defeat any confinement."""
    proxies = UpstreamProxies(shell)
    servers = (proxy.server for proxy in (proxies.for_plain, proxies.for_tunnels) if proxy)
    if ports := [str(server.port) for server in servers if server.is_on_localhost]:
        with suppress(ValueError):  # it is the port of DNS, or there are too many
            given = [text for text in options.values(ProgramSpec.host_port) if text != host_ports.show(())]
            return options.replacing(ProgramSpec.host_port, host_ports.show(host_ports.parse([*given, *ports])))
    return options
