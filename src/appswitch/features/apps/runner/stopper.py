"""Stops the parts of an application (the entries of app.toml) in order: each stops after those that depend on it."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.features.apps import leftovers, plan
from appswitch.features.apps.readiness import observe
from appswitch.features.apps.runner.instance import PartProcess
from appswitch.linux.process import program_processes

_SIGKILL_HINT = ", because it did not exit in time: it may need another stop-signal, which an app.toml can set"


class StopRequest(NamedTuple):
    """A request to stop one process tree."""

    key: str  # the part's
    name: str | None  # the instance's, or None to log nothing
    needs: Sequence[str]
    timeout: float
    signal: int = signal.SIGTERM
    is_cleanup: bool = False  # the main process has already exited


class Stopper:
    """Tracks the stops in progress. `report` logs a message; it takes a part's key, an instance's name and the text."""

    def __init__(self, run_dir: RunDir, copy_digest: str, report: Callable[[str, str, str], None]) -> None:
        self._run_dir, self._copy_digest, self._report = run_dir, copy_digest, report
        self.stops: dict[PartProcess, StopRequest] = {}
        self._in_progress: set[PartProcess] = set()
        self.survivors: list[int] = []

    def limit_timeouts(self, timeout: float) -> None:
        """Shorten all timeouts to at most `timeout`, as a second Ctrl-C does."""
        self.stops = {child: stop._replace(timeout=min(stop.timeout, timeout)) for child, stop in self.stops.items()}

    def step(self, graph: Mapping[str, Sequence[str]]) -> None:
        """Advance every stop that is due. `graph` maps each part's key to the keys of its dependencies."""
        if not self.stops:
            return
        graph = {**graph, **{stop.key: stop.needs for stop in self.stops.values() if stop.name}}
        still_needed = plan.needed(graph, (stop.key for stop in self.stops.values()))
        due = [child for child, stop in self.stops.items() if stop.key not in still_needed or stop.is_cleanup]
        due = list(dict.fromkeys([*due, *self._in_progress])) or list(self.stops)  # old and new needs may form a cycle
        self._start([child for child in due if child not in self._in_progress])
        processes, now = program_processes.scan(), time.monotonic()
        for child in due:
            if child.tree.stop_step(processes, now, self.stops[child].timeout, self.stops[child].signal):
                self._finish(child)

    def _start(self, children: list[PartProcess]) -> None:
        self._in_progress.update(children)
        self.pin(children)

    def pin(self, children: list[PartProcess]) -> None:
        """Pin the namespaces that are not known yet, by which the processes of these parts are found."""
        if unpinned := {child.pid: child.tree for child in children if not child.tree.namespace}:
            with suppress(SwitchError):  # most processes can still be found by session and parent
                programs = observe(self._run_dir, self._copy_digest).own_programs(self._copy_digest)
                trees = {program: unpinned[program.pid] for program in programs if program.pid in unpinned}
                leftovers.pin_namespaces(self._run_dir, self._copy_digest, trees)

    def _finish(self, child: PartProcess) -> None:
        stop, tree = self.stops.pop(child), child.tree
        self._in_progress.remove(child)
        self.survivors += tree.survivors
        child.close()
        if stop.name is None:
            return
        if tree.survivors:
            self._report(stop.key, stop.name, tree.failure)
        elif tree.denial and tree.was_killed:
            self._report(stop.key, stop.name, f"stopped by SIGKILL, after {tree.denial}")
        elif not stop.is_cleanup:
            how = f" by SIGKILL{_SIGKILL_HINT if stop.timeout else ''}" if tree.was_killed else ""
            self._report(stop.key, stop.name, f"stopped{how}")
