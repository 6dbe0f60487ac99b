"""Reads the states of the viewer's copies for the map. They are the rows of `appswitch app ps`.

Only the viewer's own copies are read, even if that is root: another user's state directory is private, and its paths
are not to be trusted. The page knows other copies only from the switch.

The page asks every few seconds, so the usual reading costs the switch one query for all copies together. The runners
are not asked, because they save their status at each change.
"""

import os
import threading
import time
from collections.abc import Callable, Hashable, Sequence
from contextlib import suppress
from functools import partial
from itertools import batched
from typing import Any, NamedTuple

from appswitch.app import status
from appswitch.app.copy import hosts, planning
from appswitch.app.copy.choices import Choices
from appswitch.app.copy.discovery import Run
from appswitch.app.copy.locate import Locator
from appswitch.app.file import start_command
from appswitch.app.parts import listing, readiness
from appswitch.app.parts.readiness import Observation
from appswitch.app.store.state import RunStatus
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.model.apps.app_tags import COMMAND_PART

Row = dict[str, Any]

#: Seconds for which a copy stays on the map after a failure has ended its last part.
FAILED_COPY_TIME = 600.0
#: Seconds for which one reading answers all open pages.
_READING_TIME = 1.0
#: Seconds after which a copy's file and its other hosts are asked again, although the switch shows no change.
_SLOW_READING_TIME = 20.0
#: The switch answers for at most 2000 names at once, so more copies take more queries.
_COPIES_PER_QUERY = 100


class _Kept(NamedTuple):
    inputs: object
    time: float
    value: Any


class _Results:
    """Keeps costly results while their inputs stay the same. `prune` drops those that are too old to be used."""

    def __init__(self, lifetime: float) -> None:
        self._lifetime = lifetime
        self._kept: dict[Hashable, _Kept] = {}

    def get[T](self, key: Hashable, inputs: object, compute: Callable[[], T]) -> T:
        if key not in self._kept or self._kept[key].inputs != inputs:
            value = compute()
            self._kept[key] = _Kept(inputs, time.monotonic(), value)
        result: T = self._kept[key].value
        return result

    def prune(self) -> None:
        oldest = time.monotonic() - self._lifetime
        self._kept = {key: kept for key, kept in self._kept.items() if kept.time > oldest}


class CopyStates:
    """The copies under the switch that `run_dir`, the value of --run-dir, selects. It is thread-safe."""

    def __init__(self, run_dir: str | None) -> None:
        self._run_dir_option = run_dir
        self._lock = threading.Lock()
        self._readings = _Results(_READING_TIME)
        self._slow_readings = _Results(_SLOW_READING_TIME)

    def read(self) -> list[Row]:
        """Return each copy's `name`, its `rows`, and the `ports` that its file gives its parts. Raises SwitchError."""
        with self._lock:
            self._readings.prune()
            self._slow_readings.prune()
            return self._readings.get("copies", None, self._read)

    def _read(self) -> list[Row]:
        locator, run_dir = Locator(Choices(self._run_dir_option)), self._find_switch()
        runs = [run for run in locator.copies.runs_under([run_dir]) if _is_shown(run)]
        copies = []
        for batch in batched(runs, _COPIES_PER_QUERY, strict=False):
            observed = readiness.observe(run_dir, "", (name for run in batch for name in _names(run.status)))
            copies += [self._describe(locator, run, _narrowed(observed, _names(run.status))) for run in batch]
        return copies

    def _find_switch(self) -> RunDir:
        if (connection := client.find(self._run_dir_option, os.environ, os.geteuid())) is None:
            raise SwitchError("no switch is up: start one with `appswitch up`")
        with connection:
            return connection.run_dir

    def _describe(self, locator: Locator, run: Run, observed: Observation) -> Row:
        rows = listing.rows(run.status, self._with_commands(run, observed), has_runner=run.state.has_runner())
        rows += listing.container_rows(run.state, run.status, observed)
        if observed.cluster:
            rows = self._with_other_hosts(locator, run, observed, rows)
        rows = [row | _selection(run, row, observed.host) for row in rows]
        ports: dict[str, list[int]] = {}
        if any(not row["ports"] and row["state"] not in (status.READY, status.RUNNING, status.DONE) for row in rows):
            ports = self._slow_readings.get(("ports", run.digest), run.status, lambda: _declared_ports(locator, run))
        return {"name": run.name, "rows": rows, "ports": ports}

    def _with_commands(self, run: Run, observed: Observation) -> Observation:
        """Ask about one copy if a command of `app run` listens in it. Only that answer has the command's words."""
        if not any(each.label == f"{run.name}/{COMMAND_PART}" and not each.host for each in observed.listeners):
            return observed
        observe = partial(listing.observe, run.run_dir, run.status)
        return self._slow_readings.get(("commands", run.digest), observed, observe) or observed

    def _with_other_hosts(self, locator: Locator, run: Run, observed: Observation, rows: list[Row]) -> list[Row]:
        if found := self._slow_readings.get(("hosts", run.digest), observed, lambda: hosts.find_parts(locator, run)):
            plan, cluster = found
            if cluster.was_seen or run.status.distributed:
                return listing.with_other_hosts(rows, plan, cluster)
        return rows


def _is_shown(run: Run) -> bool:
    if _has_ended_by_failure(run.status):
        return time.time() - run.state.saved_at() < FAILED_COPY_TIME
    return not run.status.ended and run.status.is_of_this_boot


def _has_ended_by_failure(run: RunStatus) -> bool:
    """Return whether a copy has ended because its parts have failed, rather than because somebody has stopped it."""
    states = {row.state for row in run.parts}
    return run.ended and run.is_of_this_boot and status.FAILED in states and status.STOPPED not in states


def _selection(run: Run, row: Row, own_host: str | None) -> Row:
    """Return the `selection`, the words that name a row's part in a command, if this host's runner has the part."""
    keys = {instance.name: instance.key for instance in run.status.parts}
    if row["part"] not in keys or row.get("host", own_host) != own_host:
        return {}
    name = [] if run.origin.has_default_name else ["--as", run.name]
    return {"selection": [keys[row["part"]], "--file", start_command.shown_path(run.file), *name]}


def _names(run: RunStatus) -> Sequence[str]:
    """Return the names of a copy's programs, such as `shop` and `pay.shop`."""
    return [run.name, *(row.label.partition("/")[0] for row in run.parts)]


def _narrowed(observed: Observation, names: Sequence[str]) -> Observation:
    """Return what an observation of many copies says about one, so that a change of another does not affect it."""
    own = set(names)
    return observed._replace(
        programs=tuple(program for program in observed.programs if program.name in own),
        listeners=tuple(each for each in observed.listeners if each.name in own and each.is_server),
        hosts={name: places for name, places in observed.hosts.items() if name in own},
        parts=tuple((label, host) for label, host in observed.parts if label.partition("/")[0] in own),
        stopped=(),
    )


def _declared_ports(locator: Locator, run: Run) -> dict[str, list[int]]:
    """Return the ports in a copy's file by label. Nothing else tells those of a part that has never listened."""
    with suppress(SwitchError):  # the file is invalid or gone
        parts = planning.load_outline(locator.copy_of(run)).parts.values()
        return {part.label: [*part.ports, *part.opens] for part in parts}
    return {}
