"""Flows and events as they happen: the control socket is asked again and again for what is new."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import Any

from appswitch.switch import wire
from appswitch.switch.queries.history import LIMIT_MOST

#: Seconds between two questions.
_EVERY = 0.25


def follow(operation: str, ask: Callable[[wire.Message], Any], arguments: wire.Message) -> Iterator[list[Any]]:
    """Lists of new rows, often empty. Past rows come first only if `seconds` or `limit` asks for them."""
    question = {"op": operation} | arguments
    first = ask({"limit": LIMIT_MOST if "seconds" in arguments else 0} | question)  # now: a refusal gets its status

    def batches(found: wire.Message) -> Iterator[list[Any]]:
        told: list[str] = []
        while True:
            gaps = [sentence for sentence in found["warnings"] if sentence not in told]
            gaps += [f"{found['lost']} {operation} came too fast and were lost"] if found["lost"] else []
            told = found["warnings"]
            yield [*({"warning": sentence} for sentence in gaps), *found[operation]]
            time.sleep(_EVERY)
            found = ask(question | {"cursor": found["cursor"], "limit": LIMIT_MOST})

    question.pop("seconds", None)
    return batches(first)
