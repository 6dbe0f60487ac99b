"""Flows and events as they happen: the control socket is asked again and again for what is new."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import Any

from appswitch.control import wire
from appswitch.control.requests import HistoryQuery
from appswitch.model.flow import MAX_LIMIT

#: Seconds between two questions.
_EVERY = 0.25


def follow(ask: Callable[[HistoryQuery], Any], question: HistoryQuery) -> Iterator[list[Any]]:
    """The rows that answer the question, then lists of new ones, often empty."""
    operation = question.op

    def batches(found: wire.Message) -> Iterator[list[Any]]:
        told: list[str] = []
        while True:
            gaps = [sentence for sentence in found["warnings"] if sentence not in told]
            gaps += [f"{found['lost']} {operation} arrived too fast and were lost"] if found["lost"] else []
            told = found["warnings"]
            yield [*({"warning": sentence} for sentence in gaps), *found[operation]]
            time.sleep(_EVERY)
            found = ask(question | HistoryQuery(seconds=None, limit=MAX_LIMIT, cursor=found["cursor"]))

    return batches(ask(question))  # asked now, so that a refusal gets its status
