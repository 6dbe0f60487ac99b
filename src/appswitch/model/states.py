"""The states of an instance, and which one it is in when several causes meet."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

UP = "up"
#: It accepts, but connections wait long in its queue.
SLOW = "slow"
#: It does not accept though connections wait.
STALLED = "stalled"
#: Its program has not passed its first health check yet.
STARTING = "starting"
UNHEALTHY = "unhealthy"
DRAINING = "draining"
STOPPING = "stopping"
#: Of a listener that is closed; never in the table.
DOWN = "down"
#: It claims what the policy's owners reserve for others; only in listings.
DENIED = "denied"

HEALTHY = frozenset({UP, SLOW, STALLED})
#: These may get new connections.
OPEN = HEALTHY | {STARTING, UNHEALTHY}
_GRAVITY = (UP, SLOW, STALLED, STARTING, UNHEALTHY, DRAINING, STOPPING)

#: Causes that concern all instances of a program.
CHECK, DRAIN = "check", "drain"
#: Marks that change no state. Their reason names the program's egress gateway, for each address family.
GATEWAY4, GATEWAY6 = "gateway 4", "gateway 6"
#: In place of a program's number: all programs of this host, future ones too.
HOST = 0
DEFAULT_GRACE = 15.0


class Mark(NamedTuple):
    """What one cause says.

    `until`: so long a stopped program's connections are waited for (monotonic clock). `signal`: it gets SIGTERM then.
    `grace`: the seconds that it then has to end its own children, until `overdue_at`. `original` and `signalled` are
    the progress of that, for the next supervisor (supervisor.stop_order). `refusing`: its real ports take no more
    connections.
    """

    state: str
    reason: str = ""
    until: float | None = None
    signal: bool = False
    grace: float = DEFAULT_GRACE
    overdue_at: float | None = None
    original: Sequence[str] = ()
    signalled: Sequence[str] = ()
    refusing: bool = False


Marks = Mapping[str, Mark]
"""By cause."""


def queue_of(instance: int) -> str:
    """The cause that concerns one listener alone."""
    return f"queue {instance}"


def gravest(of_host: Marks, of_program: Marks, instance: int) -> Mark:
    marks = [*of_host.values(), *(of_program.get(cause) for cause in (CHECK, DRAIN, queue_of(instance)))]
    return max(filter(None, marks), key=lambda mark: _GRAVITY.index(mark.state), default=Mark(UP))
