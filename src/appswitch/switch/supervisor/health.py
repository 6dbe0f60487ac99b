"""Measures the switch's health when a client asks for it. model/switch_health.py draws the conclusions.

The supervisor pings each process that should run, and waits until all have answered or their time is up. Nothing is
measured between requests, so an idle switch does not wake up.

A `crashing` problem ends once the process has run for 10 s.
"""

import os
from collections.abc import Callable, Iterator
from functools import partial
from typing import NamedTuple

from appswitch.control.channel import messages
from appswitch.linux import storage
from appswitch.linux.events.timers import Timer
from appswitch.linux.process import vitals
from appswitch.model import switch_health
from appswitch.model.switch_health import ANSWER_TIMEOUT, RUN_DISK, STATE_DISK, DiskFacts, Health, ProcessFacts
from appswitch.switch.supervisor.children.api_sockets import ApiSockets
from appswitch.switch.supervisor.cluster import Cluster
from appswitch.switch.supervisor.cluster_states import RouterState
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.responses import Responses
from appswitch.switch.supervisor.workers import watchdog


class _Process(NamedTuple):
    """A process that should run. `pid` is 0 if it does not, and `send` reaches it."""

    role: str
    pid: int
    responses: Responses
    send: Callable[[messages.HealthPing], object]
    has_started: bool
    start_error: str = ""


class HealthCheck:
    """Runs one measurement at a time. Requests that arrive during one share its result."""

    def __init__(self, context: SupervisorContext, cluster: Cluster, api: ApiSockets) -> None:
        self._context = context
        self._cluster = cluster
        self._api = api
        self._timer = Timer(context.loop, self._conclude)
        self._waiting: list[Callable[[], None]] = []
        #: The result of the last measurement.
        self.result = Health()

    def measure(self, then: Callable[[], None]) -> None:
        """Call `then` in a later turn of the loop, when `result` is up to date."""
        self._waiting.append(then)
        if len(self._waiting) > 1:
            return
        self._timer.start(0)
        for process in self._processes():
            if process.has_started:
                process.responses.on_change = self._on_change
                process.responses.ping(process.send)

    def _on_change(self) -> None:
        if self._waiting:
            self._timer.start(0)

    def _conclude(self) -> None:
        """Finish the measurement, unless a process still has time to answer."""
        processes = list(self._processes())
        silent = [each for each in processes if each.pid and each.responses.silent_for]
        stopped = {each.role for each in silent if vitals.is_stopped(each.pid)}
        time_left = [ANSWER_TIMEOUT - each.responses.silent_for for each in silent if each.role not in stopped]
        if (longest := max(time_left, default=0.0)) > 0:
            self._timer.start(longest)
            return
        facts = [self._own_facts(), *map(self._facts, processes)]
        self.result = switch_health.assess(map(self._with_exits, facts), self._disks())
        waiting, self._waiting = self._waiting, []
        for then in waiting:
            self._context.loop.call(then)

    def _processes(self) -> Iterator[_Process]:
        keeper, children, api = self._context.keeper, self._context.children, self._api
        yield _Process("keeper", keeper.pid, keeper.responses, keeper.send, bool(keeper.pid), keeper.start_error)
        fenced = {self._context.roles.workers[each.worker] for each in self._context.registry.attached() if each.fenced}
        for child in children.wanted():
            if child in fenced and watchdog.is_blocked(child):
                continue  # that delays only the programs which `status` lists as fenced
            has_started, error = child.serving, child.start_error
            if child is self._context.roles.router:
                has_started = has_started and self._cluster.router_state is RouterState.READY
                error = error or self._cluster.router_error
            yield _Process(child.role, child.pid, child.responses, partial(children.send, child), has_started, error)
        if api.pid or api.start_error:
            yield _Process("api", api.pid, api.responses, api.send, bool(api.pid), api.start_error)
        elif switch_health.is_crash_loop(keeper.exits("api")[0]):  # only its next client would start it
            yield _Process("api", 0, api.responses, api.send, has_started=False)

    @staticmethod
    def _own_facts() -> ProcessFacts:
        has_room = vitals.can_open(switch_health.MIN_FREE_DESCRIPTORS)
        return ProcessFacts("supervisor", os.getpid(), lacks_descriptors=not has_room)

    @staticmethod
    def _facts(process: _Process) -> ProcessFacts:
        facts = process.responses.facts(process.role, process.pid)
        is_stopped = bool(process.pid) and not facts.has_answered and vitals.is_stopped(process.pid)
        return facts._replace(has_started=process.has_started, is_stopped=is_stopped, start_error=process.start_error)

    def _with_exits(self, facts: ProcessFacts) -> ProcessFacts:
        exits, last_exit = self._context.keeper.exits(facts.role)
        return facts._replace(exits=exits, last_exit=last_exit)

    def _disks(self) -> Iterator[DiskFacts]:
        directories = {RUN_DISK: self._context.run_dir.path}
        if self._cluster.is_member:
            directories[STATE_DISK] = os.path.dirname(self._cluster.membership_path)
        for kind, path in directories.items():
            if (space := storage.free_space(path)) is not None:
                yield DiskFacts(kind, path, *space)
