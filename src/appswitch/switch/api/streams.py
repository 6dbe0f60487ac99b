"""Streams flows and events to API clients, by polling the switch's control socket for new records."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import Any

from appswitch.control import wire
from appswitch.control.requests import HistoryQuery
from appswitch.model.flow import MAX_LIMIT

#: Seconds between two polls.
_POLL_INTERVAL = 0.25


def follow(ask: Callable[[HistoryQuery], Any], query: HistoryQuery) -> Iterator[list[Any]]:
    """Return an endless iterator of batches: first the rows that match `query`, then the new rows of each poll.

    A batch is often empty. New warnings and lost records appear in it as {"warning": ...} rows.
    """
    operation = query.op

    def batches(result: wire.Message) -> Iterator[list[Any]]:
        reported: list[str] = []
        while True:
            gaps = [warning for warning in result["warnings"] if warning not in reported]
            gaps += [f"{result['lost']} {operation} arrived too fast and were lost"] if result["lost"] else []
            reported = result["warnings"]
            yield [*({"warning": warning} for warning in gaps), *result[operation]]
            time.sleep(_POLL_INTERVAL)
            result = ask(query | HistoryQuery(seconds=None, limit=MAX_LIMIT, cursor=result["cursor"]))

    return batches(ask(query))  # the first query runs now, so that a refusal still determines the HTTP status
