"""Decides when a part of an application may start, given the states of the parts that it needs."""

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from appswitch.app import status
from appswitch.app.file.document import AUTO, EXTERNAL, LISTEN, ONCE, RUN, format_names
from appswitch.app.parts import readiness
from appswitch.app.parts.readiness import Observation
from appswitch.app.plan import Part
from appswitch.app.status import InstanceStatus


class WaitReason(NamedTuple):
    """The reason why a part cannot start."""

    state: str
    detail: str
    absent: tuple[Part, ...] = ()  # the awaited parts that do not run here, which only polling the switch reveals


def wait_for_needs(
    part: Part,
    parts: Mapping[str, Part],
    local: Mapping[str, Sequence[InstanceStatus]],
    observation: Observation,
    finished_steps: Collection[str],
) -> WaitReason | None:
    """Return why a part must wait for its dependencies, or None if it may start.

    `local` has our instances, by key. `finished_steps` has the keys of the steps that were seen to finish earlier.
    """
    waits = []
    absent = []
    for need in (parts[key] for key in part.needs):
        rows = [row for row in local.get(need.key, ()) if row.state != status.STOPPED]
        has_finished = need.kind == ONCE and need.key in finished_steps
        if not rows and not has_finished and not readiness.is_ready_anywhere(need, observation):
            where = "" if need.kind == EXTERNAL else " (it does not run here)"
            waits.append(f"{need.host if need.kind == EXTERNAL else need.key} {readiness.ready_condition(need)}{where}")
            absent.append(need)
        elif status.unsettled(rows, [need.key]):
            waits.append(f"{need.key} {readiness.ready_condition(need)}")
        elif rows and not is_satisfied(need, rows) and not is_optional(part, need):
            outcome = "has failed" if rows[0].has_failed else "has exited"
            reason = "is blocked" if rows[0].state == status.BLOCKED else outcome
            return WaitReason(status.BLOCKED, f"it needs {need.key}, which {reason}")
    if not waits:
        return None
    more = f", and {len(waits) - 3} more" if len(waits) > 3 else ""
    return WaitReason(status.WAITING, f"for {', '.join(waits[:3])}{more}", tuple(absent))


def serving_rows(local: Mapping[str, Sequence[InstanceStatus]]) -> dict[str, Sequence[InstanceStatus]]:
    """Reduce each part to its ready instances, if it has any. One of those is enough for a dependent to restart."""
    return {key: [row for row in rows if row.state == status.READY] or rows for key, rows in local.items()}


def steps_finished_elsewhere(part: Part, parts: Mapping[str, Part], observation: Observation) -> set[str]:
    """Return the keys of the steps that a part needs, and that another host announces as finished."""
    needs = (parts[key] for key in part.needs if not parts[key].is_per_host)
    return {need.key for need in needs if need.kind == ONCE and readiness.other_hosts(need, observation)}


def remote_step_hints(
    part: Part, parts: Mapping[str, Part], local_keys: Collection[str], observation: Observation
) -> list[str]:
    """Name each step of a started part that has run only on other hosts, because the part may lack its files."""
    hints = []
    for step in (parts[key] for key in part.needs if key in parts and key not in local_keys):
        if step.kind == ONCE and not readiness.is_announced_here(step, observation):
            hosts = format_names(readiness.other_hosts(step, observation)) or "another host"
            hints.append(
                f"its step {step.key} ran only on {hosts}: if that makes files which {part.key} needs, add "
                f"`per-host = true` to [{step.key.rpartition('/')[2]}]"
            )
    return hints


def advice(absent: Sequence[Part], *, distributed: bool) -> str:
    """Say how to end a wait for parts that do not run here. Return "" if there are none."""
    actions = [f"start the application {need.host}" for need in absent if need.kind == EXTERNAL]
    keys = [need.key for need in absent if need.kind != EXTERNAL and not need.is_per_host]
    if steps := [need.key for need in absent if need.is_per_host]:
        actions.append(f"run `appswitch app up -d {' '.join(steps)}` on this host")
    if keys and distributed:
        command = f"appswitch app up -d --only {' '.join(keys)}"
        actions.append(f"run `{command}` on one host, unless a host is already starting {format_names(keys)}")
    elif keys:
        actions.append(f"run `appswitch app up -d {' '.join(keys)}`")
    return f"to end the wait, {', and '.join(actions)}" if actions else ""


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
