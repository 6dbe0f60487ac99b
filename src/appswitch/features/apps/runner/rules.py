"""Decides when a part of an application (an entry of app.toml) may start, what its exit means, and when it restarts."""

from __future__ import annotations

import re
import signal
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from appswitch.features.apps import readiness, status
from appswitch.features.apps.file.document import ALWAYS, AUTO, EXTERNAL, LISTEN, ON_FAILURE, ONCE, RUN
from appswitch.features.apps.plan import Part
from appswitch.features.apps.readiness import Observation
from appswitch.features.apps.status import InstanceStatus

#: Seconds. The restart delay doubles up to the maximum, and is reset after a part has run for STABLE_AFTER.
_MIN_RESTART_DELAY, _MAX_RESTART_DELAY, STABLE_AFTER = 0.25, 30.0, 10.0
#: A part that might never listen is ready after _IDLE_TIME seconds without CPU use, or at most _MAX_BUSY_TIME.
_IDLE_TIME, _MAX_BUSY_TIME = 1.5, 15.0
#: Its CPU use is sampled every SAMPLE_INTERVAL seconds. Up to _IDLE_TICKS clock ticks per sample count as no use.
SAMPLE_INTERVAL, _IDLE_TICKS = 0.25, 1
#: Matches the variables that differ between the terminals and commands of one user.
_SESSION_VARIABLE = re.compile(
    r"_.*|(OLD)?PWD|SHLVL|LINES|COLUMNS|STY|GPG_TTY|.*SESSION_(ID|KEY)|INVOCATION_ID|JOURNAL_STREAM|SYSTEMD_EXEC_PID"
    r"|(TERM|COLORTERM|WINDOW|TMUX|ZELLIJ).*|(SSH|XDG|VSCODE|GNOME|KONSOLE|KITTY|WEZTERM|ALACRITTY|DIRENV|ATUIN)_.*"
)


class WaitReason(NamedTuple):
    """The reason why a part cannot start. `is_remote` is true if only polling the switch will reveal a change."""

    state: str
    detail: str
    is_remote: bool = False


def wait_for_needs(
    part: Part, parts: Mapping[str, Part], local: Mapping[str, Sequence[InstanceStatus]], observation: Observation
) -> WaitReason | None:
    """Return why a part must wait for its dependencies, or None if it may start. `local` has our instances, by key."""
    waits, is_remote = [], False
    for need in (parts[key] for key in part.needs):
        rows = [row for row in local.get(need.key, ()) if row.state != status.STOPPED]
        if not rows and not readiness.is_ready_anywhere(need, observation):
            where = "" if need.kind == EXTERNAL else " (it does not run here)"
            waits.append(f"{need.host if need.kind == EXTERNAL else need.key} {readiness.ready_condition(need)}{where}")
            is_remote = True
        elif status.unsettled(rows, [need.key]):
            waits.append(f"{need.key} {readiness.ready_condition(need)}")
        elif rows and not is_satisfied(need, rows) and not is_optional(part, need):
            outcome = "has failed" if rows[0].has_failed else "has exited"
            reason = "is blocked" if rows[0].state == status.BLOCKED else outcome
            return WaitReason(status.BLOCKED, f"it needs {need.key}, which {reason}")
    if not waits:
        return None
    more = f", and {len(waits) - 3} more" if len(waits) > 3 else ""
    return WaitReason(status.WAITING, f"for {', '.join(waits[:3])}{more}", is_remote)


def is_optional(part: Part, need: Part) -> bool:
    """Return whether a dependency may fail, and then starts again after the step that needs it.

    That is a Procfile's database: `release` usually needs it, but may instead create its files. In app.toml, only a
    dependency in an included application has the condition AUTO.
    """
    return part.kind == ONCE and need.kind == RUN and need.ready == AUTO and need.host == part.host


def is_satisfied(part: Part, rows: Sequence[InstanceStatus]) -> bool:
    """Return whether these instances of a part allow its dependents to start."""
    may_exit = part.ready != LISTEN
    return any(row.state in (status.READY, status.DONE) or (may_exit and row.state == status.EXITED) for row in rows)


def after_exit(part: Part, code: int, *, was_ready: bool, was_stopped: bool) -> tuple[str, str]:
    """Return an instance's state and detail after an exit. `was_stopped` is true if `appswitch stop` ended it."""
    if was_stopped:
        return status.STOPPED, "by appswitch stop"
    if part.kind == ONCE and code == 0:
        return status.DONE, ""
    detail = f"exit code {code}" if code >= 0 else f"killed by {_signal_name(-code)}"
    exited_early = code == 0 and not was_ready and (part.ready == LISTEN or bool(part.health))
    if exited_early:
        detail += " before it was ready; a server must stay in the foreground, and a step that ends uses `once`"
    has_failed = code != 0 or exited_early
    if part.restart == ALWAYS or (part.restart == ON_FAILURE and has_failed):
        return status.RESTARTING, detail
    return (status.FAILED, detail) if has_failed else (status.EXITED, detail)


def changed_variables(old: Mapping[str, str], new: Mapping[str, str]) -> list[str]:
    """Return the names of the variables that differ, except those that only describe a terminal."""
    changed = (name for name in old.keys() | new.keys() if old.get(name) != new.get(name))
    return sorted(name for name in changed if not _SESSION_VARIABLE.fullmatch(name))


def restart_delay(failures: int) -> float:
    return min(_MIN_RESTART_DELAY * 2.0 ** min(failures - 1, 16), _MAX_RESTART_DELAY)


def poll_interval(elapsed: float) -> float:
    """Return the seconds until the next poll of the switch: about a tenth of the time since the last change."""
    return min(max(elapsed / 10, 0.015), 0.5)


class CpuActivity(NamedTuple):
    """The CPU use of a starting part, which distinguishes a slow server from a worker that will never listen."""

    started_at: float
    sampled_at: float
    last_busy_at: float
    ticks: int = 0

    def with_sample(self, now: float, ticks: int) -> CpuActivity:
        """Return the state after a new sample of the part's total CPU ticks."""
        was_busy = abs(ticks - self.ticks) > _IDLE_TICKS
        return CpuActivity(self.started_at, now, now if was_busy else self.last_busy_at, ticks)

    @property
    def has_settled(self) -> bool:
        return self.sampled_at - self.last_busy_at >= _IDLE_TIME or self.sampled_at - self.started_at >= _MAX_BUSY_TIME


def shared_ports(observation: Observation) -> set[tuple[int, tuple[str, ...]]]:
    """Return the TCP ports on which several parts of one virtual host listen, each with those parts' labels."""
    labels: dict[tuple[str | None, int], set[str]] = {}
    for listener in observation.listeners:
        if listener.protocol == "tcp" and listener.label and listener.label != listener.name:
            labels.setdefault((listener.name, listener.port), set()).add(listener.label)
    return {(port, tuple(sorted(sharing))) for (_, port), sharing in labels.items() if len(sharing) > 1}


def _signal_name(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:
        return f"signal {number}"
