"""Waits until the other hosts acknowledge a newly applied policy version, and explains why some have not."""

from __future__ import annotations

import time
from typing import Any

from appswitch.cli.ask import ask
from appswitch.cli.options import Values
from appswitch.control.requests import ListMembers
from appswitch.model.policy.versions import is_behind

Member = dict[str, Any]
ROLLOUT_TIMEOUT, _POLL_INTERVAL = 20.0, 0.1


def wait_for_members(values: Values, id_: str) -> list[Member]:
    """Return the other hosts when each reachable one has acknowledged version `id_` or failed, or on a timeout."""
    deadline = time.monotonic() + ROLLOUT_TIMEOUT
    while True:
        others = [row for row in ask(values, ListMembers()) if row["kind"] == "switch" and not row["own"]]
        if not any(_is_pending(row, id_) for row in others) or time.monotonic() > deadline:
            return others
        time.sleep(_POLL_INTERVAL)


def _is_pending(member: Member, id_: str) -> bool:
    can_answer = member["state"] == "alive" and not member["groups_only"]
    return can_answer and is_behind(member["policy"], id_) and not _error(member, id_)


def _error(member: Member, id_: str) -> str | None:
    error = member.get("policy_error")
    return error["text"] if error and error["id"] == id_ else None


def why_missing(member: Member, id_: str) -> str | None:
    """Return why a host lacks the version, as text to follow "host NAME", or None if it enforces and has saved it."""
    if member["groups_only"]:
        return "runs a version that supports only groups: upgrade it"
    if error := _error(member, id_):
        return error
    if is_behind(member["policy"], id_):
        return f"({member['state']}) does not have it yet: it catches up when it is reachable"
    if member["policy"] != id_:
        return f"has the newer policy {member['policy']}, which wins: see `appswitch policy history`"
    return None
