"""Stops the parts of an application (the entries of app.toml) in order: each stops after those that depend on it.

An instance is drained before it gets its signal, if others of its part remain on any host.
"""

import signal
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from appswitch.app import plan
from appswitch.app.parts import drains, leftovers
from appswitch.app.parts.drains import ProgramDrain
from appswitch.app.parts.process_tree import stop_timeout
from appswitch.app.parts.readiness import observe
from appswitch.app.runner.instance import PartInstance
from appswitch.app.runner.part_process import PartProcess
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.linux.process import procfs, program_processes

#: Seconds to wait for a process that has begun to exit. It can hang there, as on a file of a stalled FUSE server.
_EXIT_TIMEOUT = 2.0


class StopRequest(NamedTuple):
    """A request to stop one process tree."""

    key: str  # the part's
    name: str | None  # the instance's, or None to log nothing
    needs: Sequence[str]
    own_timeout: float | None = None  # the part's `stop-timeout`
    given_timeout: float | None = None  # a command's --timeout, which also limits the drain
    signal: int = signal.SIGTERM
    is_cleanup: bool = False  # the main process has already exited
    label: str = ""  # the part's, if the instance may need a drain
    is_announced: bool = False  # the signal is logged too

    @property
    def timeout(self) -> float:
        return stop_timeout(self.given_timeout, self.own_timeout)


class Stopper:
    """Tracks the stops in progress. `report` logs a message; it takes a part's key, an instance's name and the text."""

    def __init__(self, run_dir: RunDir, copy_digest: str, report: Callable[[str, str, str], None]) -> None:
        self._run_dir, self._copy_digest, self._report = run_dir, copy_digest, report
        self.stops: dict[PartProcess, StopRequest] = {}
        self._in_progress: set[PartProcess] = set()
        self._drains: dict[PartProcess, ProgramDrain] = {}
        self._signalled: set[PartProcess] = set()
        self._exit_deadlines: dict[PartProcess, float] = {}
        self.survivors: list[int] = []

    def add(self, instance: PartInstance, timeout: float | None = None, *, is_announced: bool = False) -> None:
        """Stop an instance's process, if it has one. Without `timeout`, that of its part applies."""
        if instance.child is None:
            return
        part = instance.part
        self.stops[instance.child] = StopRequest(
            key=part.key,
            name=instance.name,
            needs=part.needs,
            own_timeout=part.stop_timeout,
            given_timeout=timeout,
            signal=part.stop_signal,
            label=part.label,
            is_announced=is_announced,
        )
        instance.child.leave_prompt()

    def cancel(self, child: PartProcess) -> bool:
        """Let a process serve on, and return True, unless it is too late for that."""
        if child not in self.stops or child in self._signalled:
            return False
        if child in self._drains and not self._drains[child].cancel():
            return False
        self._drains.pop(child, None)
        self._in_progress.discard(child)
        del self.stops[child]
        return True

    def limit_timeouts(self, keys: Collection[str] | None, timeout: float) -> None:
        """Shorten the stops of these parts, or of all for None, to at most `timeout`, as a second Ctrl-C does."""
        for child, stop in self.stops.items():
            if keys is None or stop.key in keys:
                self.stops[child] = stop._replace(given_timeout=min(stop.timeout, timeout))

    def step(self, graph: Mapping[str, Sequence[str]]) -> None:
        """Advance every stop that is due. `graph` maps each part's key to the keys of its dependencies."""
        if not self.stops:
            return
        graph = {**graph, **{stop.key: stop.needs for stop in self.stops.values() if stop.name}}
        still_needed = plan.needed(graph, (stop.key for stop in self.stops.values()))
        due = [child for child, stop in self.stops.items() if stop.key not in still_needed or stop.is_cleanup]
        due = list(dict.fromkeys([*due, *self._in_progress])) or list(self.stops)  # old and new needs may form a cycle
        self._start([child for child in due if child not in self._in_progress])
        due = [child for child in due if self._is_drained(child)]
        processes, now = program_processes.scan() if due else [], time.monotonic()
        for child in due:
            stop = self.stops[child]
            if stop.is_announced and child not in self._signalled:
                self._note(stop, "stopping")
            self._signalled.add(child)
            if child.tree.stop_step(processes, now, stop.timeout, stop.signal) and not self._is_exiting(child, now):
                self._finish(child)

    def _is_exiting(self, child: PartProcess, now: float) -> bool:
        """Return whether to wait for the end of a process that a scan no longer finds.

        The kernel takes its namespaces first. Only then does it release its locks, and report its exit code.
        """
        if child.exit_code is not None or child.tree.survivors or not procfs.is_exiting(child.pid):
            return False
        return now < self._exit_deadlines.setdefault(child, now + _EXIT_TIMEOUT)

    def _start(self, children: list[PartProcess]) -> None:
        self._in_progress.update(children)
        self.pin(children)
        labels = {child: stop.label for child in children if (stop := self.stops[child]).label and stop.timeout}
        if not labels:
            return
        programs = drains.find(self._run_dir, self._copy_digest, labels.values(), {child.pid for child in self.stops})
        for child in (each for each in labels if each.pid in programs):
            self._drains[child] = ProgramDrain(self._run_dir, programs[child.pid])
            self.stops[child] = self.stops[child]._replace(is_announced=True)
            self._note(self.stops[child], "draining")

    def _is_drained(self, child: PartProcess) -> bool:
        if child in self._drains and self._drains[child].step(self.stops[child].given_timeout):
            del self._drains[child]
        return child not in self._drains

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
        self._signalled.remove(child)
        self._exit_deadlines.pop(child, None)
        self.survivors += tree.survivors
        child.close()
        if tree.was_killed or not stop.is_cleanup:
            self._note(stop, tree.outcome)

    def _note(self, stop: StopRequest, text: str) -> None:
        if stop.name is not None:
            self._report(stop.key, stop.name, text)
