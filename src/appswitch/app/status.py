"""The states of an application's parts (the entries of app.toml), as its runner process reports and saves them."""

import signal
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from appswitch.control.errors import SwitchError

#: WAITING waits for dependencies, BLOCKED has a failed dependency, and RESTARTING waits for the restart delay.
WAITING, BLOCKED, STARTING, READY, RESTARTING = "waiting", "blocked", "starting", "ready", "restarting"
#: DONE means that a `once` step has succeeded. EXITED means that any other part has exited with 0.
STOPPING, STOPPED, DONE, EXITED, FAILED = "stopping", "stopped", "done", "exited", "failed"
#: A start command has not listened in time, or the runner has not started the program, and cannot tell if it is ready.
RUNNING = "running"
#: Only `diagnosis` sets these. In order: the runner was killed; the part has no switch.
ORPHANED, DISCONNECTED = "orphaned", "disconnected"
#: Only `listing` sets these. In order: no host runs the part; no host reports whether the step has run.
MISSING, UNKNOWN = "missing", "unknown"

#: A part that keeps restarting counts as failed after this many starts.
MAX_FAILED_STARTS = 3


class InstanceStatus(NamedTuple):
    """The status of one instance of a part. The field names are JSON keys."""

    key: str  # the part's name in commands
    name: str  # the key, plus a number if the part has several instances
    label: str  # the part's name in the switch's listings
    needs: Sequence[str]
    state: str
    detail: str
    pid: int | None
    process: str | None = None  # the `ProcessInfo.key` of `pid`
    namespace: int = 0
    urls: Sequence[str] = ()
    failures: int = 0  # consecutive ones
    last_lines: Sequence[str] = ()  # the end of the output before the last failure
    stop_signal: int = signal.SIGTERM
    hints: Sequence[str] = ()  # possible causes of a failure, such as the switch's notices about the last one
    stop_timeout: float | None = None
    is_outdated: bool = False  # a deploy has yet to replace or remove it
    usual_ports: Sequence[Sequence[int]] = ()  # for a start command, the `UsualPorts` of its next start

    @classmethod
    def from_json(cls, row: Mapping[str, Any]) -> InstanceStatus:
        return cls(**{field: row[field] for field in cls._fields if field in row})  # a stored status may have fewer

    @property
    def number(self) -> int:
        return 1 if self.name == self.key else int(self.name.rpartition(".")[2])

    @property
    def has_failed(self) -> bool:
        looping = self.state in (RESTARTING, WAITING, STARTING) and self.failures >= MAX_FAILED_STARTS
        return self.state == FAILED or looping

    @property
    def is_ok(self) -> bool:
        return self.state in (READY, RUNNING, DONE, EXITED)


class DeployStatus(NamedTuple):
    """The progress of a runner's current or last deploy. The field names are JSON keys."""

    keys: Sequence[str] = ()  # the parts that it replaces; there are none once it has finished or halted
    stopping: Sequence[str] = ()  # the parts with an instance that is being drained or stopped
    is_on_trial: bool = False  # a new instance is ready, and must stay so for a moment
    replaced: int = 0  # the number of instances that the runner has ever replaced
    halt_reason: str = ""
    failed: str = ""  # the name of the instance that has made it halt

    @classmethod
    def from_json(cls, fields: Mapping[str, Any]) -> DeployStatus:
        return cls(**{field: fields[field] for field in cls._fields if field in fields})


class RunnerBusy(SwitchError):
    """The runner refuses a deploy for now, because of a running step or another deploy."""


def running_step_message(key: str) -> str:
    return f"{key} is still running: let it finish, or end it with `appswitch app down {key}`"


class Prompt(NamedTuple):
    """A debugger's prompt at which the instance `name` of the part `key` has been waiting since `time`."""

    key: str
    name: str
    text: str
    time: float


def unsettled(rows: Iterable[InstanceStatus], keys: Collection[str]) -> list[InstanceStatus]:
    """Return the instances of these parts that may still become ready."""
    transitional = (WAITING, STARTING, RESTARTING, STOPPING)
    return [row for row in rows if row.key in keys and row.state in transitional and not row.has_failed]


def urls(rows: Iterable[InstanceStatus]) -> dict[str, str]:
    """Map the URLs of the started instances to the names of the instances that have them first."""
    found: dict[str, str] = {}
    for row in rows:
        for url in row.urls if row.state in (READY, RUNNING) else ():
            found.setdefault(url, row.name)
    return found
