"""Lets actors send their own DNS queries, and finds out whether the kernel answers those."""

import os
import signal
from contextlib import contextmanager
from pathlib import Path

from support.program import wait_until


def learn_queries(actor):
    """Give an actor the functions of src/queries.py, and return it."""
    source = Path(__file__).with_name("src") / "queries.py"
    actor(f"own = {{}}; exec({source.read_text()!r}, own)")
    actor("query, replies = own['query'], own['replies']")
    return actor


@contextmanager
def stopped_relay(host):
    relay = wait_until(lambda: host.role("relay"), host.describe)
    os.kill(relay, signal.SIGSTOP)
    try:
        wait_until(lambda: "(stopped)" in Path(f"/proc/{relay}/status").read_text(), lambda: "the relay's stop")
        yield
    finally:
        os.kill(relay, signal.SIGCONT)


def answers(actors, request):
    for actor in actors:
        actor.begin(request)
    return {actor.end() for actor in actors}


def await_offload(host, actors, request, expected):
    """Repeat a request until all actors get its answer without the relay."""

    def is_offloaded():
        for _ in range(30):
            assert answers(actors, request) == {expected}
        with stopped_relay(host):
            for actor in actors:
                actor.begin(request)
            needs_relay = any(actor.still_busy(0.3) for actor in actors)
        assert {actor.end() for actor in actors} == {expected}
        return not needs_relay

    wait_until(is_offloaded, lambda: f"answers from the kernel: {host.describe()}")
