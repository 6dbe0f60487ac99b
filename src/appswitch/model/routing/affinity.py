"""Decides whether a UDP conversation stays with its service instance or fails over, in relays and gateways."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace

from appswitch.model.service import Service
from appswitch.model.states import HEALTHY, OPEN, UP

#: The states of an instance whose health check does not pass.
FAILING = OPEN - HEALTHY


def must_leave(row: Service, others: Iterable[Service]) -> bool:
    """Return whether to fail over: `row` is failing, and the client may reach a healthy instance among `others`."""
    return row.state in FAILING and any(other.state in HEALTHY for other in others)


def undrained(rows: Iterable[Service], is_pinned: Callable[[Service], bool]) -> list[Service]:
    """Return the rows with the conversation's own (pinned) instance as up if it is drained, so that it can stay."""
    return [replace(row, state=UP) if row.state not in OPEN and is_pinned(row) else row for row in rows]
