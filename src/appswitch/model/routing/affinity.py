"""When a UDP conversation stays with its instance, and when it fails over. The same for relays and gateways."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace

from appswitch.model.service import Service
from appswitch.model.states import HEALTHY, OPEN, UP

#: The states of an instance whose health check does not pass.
FAILING = OPEN - HEALTHY


def must_leave(row: Service, others: Iterable[Service]) -> bool:
    """Whether a conversation with `row` fails over. `others`: the instances that its client is allowed to reach."""
    return row.state in FAILING and any(other.state in HEALTHY for other in others)


def undrained(rows: Iterable[Service], is_pinned: Callable[[Service], bool]) -> list[Service]:
    """The rows as an existing conversation sees them: a drain of its own instance does not concern it."""
    return [replace(row, state=UP) if row.state not in OPEN and is_pinned(row) else row for row in rows]
