"""The processes that the runner is ending, each after those that need it."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from appswitch.app import leftovers, plan
from appswitch.app.readiness import observe
from appswitch.app.runner.child import Child
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.linux import program_processes

_ADVICE = ", because it did not exit in time: it may need another stop-signal"


class Stop(NamedTuple):
    """`name`: the instance's; None for a marker. `is_cleanup`: its first process has exited by itself."""

    key: str
    name: str | None
    needs: Sequence[str]
    timeout: float
    signal: int = signal.SIGTERM
    is_cleanup: bool = False


class Stopper:
    """`note` gets a key, an instance's name and a text."""

    def __init__(self, run_dir: RunDir, copy: str, note: Callable[[str, str, str], None]) -> None:
        self._run_dir, self._copy, self._note = run_dir, copy, note
        self.stops: dict[Child, Stop] = {}
        self._begun: set[Child] = set()
        self.survivors: list[int] = []

    def limit(self, timeout: float) -> None:
        """Shorten the timeouts, as a second Ctrl-C does."""
        self.stops = {child: stop._replace(timeout=min(stop.timeout, timeout)) for child, stop in self.stops.items()}

    def step(self, graph: Mapping[str, Sequence[str]]) -> None:
        """`graph`: what each part needs."""
        if not self.stops:
            return
        graph = {**graph, **{stop.key: stop.needs for stop in self.stops.values() if stop.name}}
        later = plan.needed(graph, (stop.key for stop in self.stops.values()))
        due = [child for child, stop in self.stops.items() if stop.key not in later or stop.is_cleanup]
        due = list(dict.fromkeys([*due, *self._begun])) or list(self.stops)  # old and new needs may form a cycle
        self._begin([child for child in due if child not in self._begun])
        processes, now = program_processes.scan(), time.monotonic()
        for child in due:
            if child.tree.stop_step(processes, now, self.stops[child].timeout, self.stops[child].signal):
                self._finish(child)

    def _begin(self, children: list[Child]) -> None:
        self._begun.update(children)
        if unpinned := {child.pid: child.tree for child in children if not child.tree.namespace}:
            with suppress(SwitchError):  # their sessions and parents still lead to most processes
                programs = observe(self._run_dir, self._copy).own(self._copy)
                trees = {program: unpinned[program.pid] for program in programs if program.pid in unpinned}
                leftovers.pin(self._run_dir, self._copy, trees)

    def _finish(self, child: Child) -> None:
        stop, tree = self.stops.pop(child), child.tree
        self._begun.remove(child)
        self.survivors += tree.survivors
        child.close()
        if stop.name is None:
            return
        if tree.survivors:
            self._note(stop.key, stop.name, f"cannot end the processes {', '.join(map(str, tree.survivors))}")
        elif not stop.is_cleanup:
            self._note(
                stop.key,
                stop.name,
                f"stopped by SIGKILL{_ADVICE if stop.timeout else ''}" if tree.was_killed else "stopped",
            )
