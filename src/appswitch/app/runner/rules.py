"""The runner's decisions: when a part may start, what its exit means, and when it restarts. Pure."""

from __future__ import annotations

import signal
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from appswitch.app import readiness, status
from appswitch.app.file.document import ALWAYS, EXTERNAL, LISTEN, ON_FAILURE, ONCE
from appswitch.app.plan import Part
from appswitch.app.readiness import Observation
from appswitch.app.status import Status

#: Seconds. A part that has run for STABLE_AFTER begins again with the shortest delay.
_FIRST_DELAY, _MAX_DELAY, STABLE_AFTER = 0.25, 30.0, 10.0
#: A part that may be no server is ready when it has been idle for _IDLE_TIME, or else after _MAX_BUSY_TIME.
_IDLE_TIME, _MAX_BUSY_TIME, SAMPLE_INTERVAL, _IDLE_TICKS = 1.5, 15.0, 0.25, 1


class Wait(NamedTuple):
    """Why a part does not start. `is_remote`: only the switch can tell when that changes."""

    state: str
    detail: str
    is_remote: bool = False


def wait_for_needs(
    part: Part, parts: Mapping[str, Part], local: Mapping[str, Sequence[Status]], seen: Observation
) -> Wait | None:
    """None if it may start. `local`: this runner's instances, by key."""
    waits, is_remote = [], False
    for need in (parts[key] for key in part.needs):
        rows = [row for row in local.get(need.key, ()) if row.state != status.STOPPED]
        if not rows and not readiness.is_ready_anywhere(need, seen):
            where = "" if need.kind == EXTERNAL else " (it does not run here)"
            waits.append(f"{need.host if need.kind == EXTERNAL else need.key} {readiness.goal(need)}{where}")
            is_remote = True
        elif status.unsettled(rows, [need.key]):
            waits.append(f"{need.key} {readiness.goal(need)}")
        elif rows and not is_satisfied(need, rows):
            why = (
                "is blocked"
                if rows[0].state == status.BLOCKED
                else "has failed"
                if rows[0].has_failed
                else "has exited"
            )
            return Wait(status.BLOCKED, f"it needs {need.key}, which {why}")
    if not waits:
        return None
    more = f", and {len(waits) - 3} more" if len(waits) > 3 else ""
    return Wait(status.WAITING, f"for {', '.join(waits[:3])}{more}", is_remote)


def is_satisfied(part: Part, rows: Sequence[Status]) -> bool:
    """Whether these instances of a part serve those that need it."""
    good = (status.READY, status.DONE) if part.ready == LISTEN else (status.READY, status.DONE, status.EXITED)
    return any(row.state in good for row in rows)


def after_exit(part: Part, code: int, *, was_ready: bool, was_stopped: bool) -> tuple[str, str]:
    """The state and its detail. `was_stopped`: by `appswitch stop`."""
    if was_stopped:
        return status.STOPPED, "by appswitch stop"
    if part.kind == ONCE and code == 0:
        return status.DONE, ""
    detail = f"exit code {code}" if code >= 0 else f"killed by {_signal_name(-code)}"
    is_early = code == 0 and not was_ready and (part.ready == LISTEN or bool(part.health))
    if is_early:
        detail += " before it was ready; a server must stay in the foreground, and a step that ends uses `once`"
    has_failed = code != 0 or is_early
    if part.restart == ALWAYS or (part.restart == ON_FAILURE and has_failed):
        return status.RESTARTING, detail
    return (status.FAILED, detail) if has_failed else (status.EXITED, detail)


def restart_delay(failures: int) -> float:
    return min(_FIRST_DELAY * 2.0 ** min(failures - 1, 16), _MAX_DELAY)


def poll_interval(elapsed: float) -> float:
    """Readiness is noticed within a tenth of the time since the last change."""
    return min(max(elapsed / 10, 0.015), 0.5)


class Activity(NamedTuple):
    """The processor time of a starting part, which tells a slow server from a worker that will never listen."""

    started: float
    sampled: float
    busy: float
    ticks: int = 0

    def after(self, now: float, ticks: int) -> Activity:
        return Activity(self.started, now, now if abs(ticks - self.ticks) > _IDLE_TICKS else self.busy, ticks)

    @property
    def has_settled(self) -> bool:
        return self.sampled - self.busy >= _IDLE_TIME or self.sampled - self.started >= _MAX_BUSY_TIME


def shared_ports(seen: Observation) -> set[tuple[int, tuple[str, ...]]]:
    """The TCP ports on which several parts of one virtual host listen, with their labels."""
    labels: dict[tuple[str | None, int], set[str]] = {}
    for each in seen.listeners:
        if each.protocol == "tcp" and each.label and each.label != each.name:
            labels.setdefault((each.name, each.port), set()).add(each.label)
    return {(port, tuple(sorted(found))) for (_, port), found in labels.items() if len(found) > 1}


def _signal_name(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:
        return f"signal {number}"
