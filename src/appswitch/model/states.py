"""The states of an instance, which is one listener of a service.

Several *causes* can impose a state: a health check, a drain, or the accept queue. Each sets a `Mark`, which is a state
with its reason. The most severe one wins.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

UP = "up"
#: It accepts connections, but they wait long in its queue.
SLOW = "slow"
#: It accepts none although connections are waiting.
STALLED = "stalled"
#: Its program has not passed its first health check yet.
STARTING = "starting"
UNHEALTHY = "unhealthy"
DRAINING = "draining"
STOPPING = "stopping"
#: The listener is closed. This state is never stored in the table.
DOWN = "down"
#: It claims something that the policy's owners reserve for others. This state appears only in listings.
DENIED = "denied"

HEALTHY = frozenset({UP, SLOW, STALLED})
#: The states of an instance whose health check does not pass.
FAILING = frozenset({STARTING, UNHEALTHY})
#: Instances in these states may get new connections.
OPEN = HEALTHY | FAILING
_BY_SEVERITY = (UP, SLOW, STALLED, STARTING, UNHEALTHY, DRAINING, STOPPING)

#: The causes that affect all instances of a program.
CHECK, DRAIN = "check", "drain"
#: Causes whose marks change no state. Their `detail` names the program's egress gateway for one address family.
GATEWAY4, GATEWAY6 = "gateway 4", "gateway 6"
#: Used in place of a program's number to mark all programs of this host, including future ones.
HOST = 0
DEFAULT_GRACE = 15.0  # seconds


class Mark(NamedTuple):
    """The state that one cause imposes. The fields after `detail` apply to a program that is being stopped.

    Its connections are awaited until `until` (monotonic clock). With `signal`, it then gets SIGTERM, and has `grace`
    seconds, until `overdue_at`, to stop its own children. So that the stop resumes after a restart, `original` lists
    its processes at that SIGTERM, and `signalled` those that have got one.
    `refusing` means that its ports for other hosts accept no more connections.
    """

    state: str
    detail: str = ""  # the reason for the state; for GATEWAY4 and GATEWAY6, the gateway's host
    until: float | None = None
    signal: bool = False
    grace: float = DEFAULT_GRACE
    overdue_at: float | None = None
    original: Sequence[str] = ()
    signalled: Sequence[str] = ()
    refusing: bool = False


Marks = Mapping[str, Mark]
"""The marks of a program or of the host, by cause."""


def queue_cause(instance: int) -> str:
    return f"queue {instance}"


def most_severe(host_marks: Marks, program_marks: Marks, instance: int) -> Mark:
    marks = [*host_marks.values(), *(program_marks.get(cause) for cause in (CHECK, DRAIN, queue_cause(instance)))]
    return max(filter(None, marks), key=lambda mark: _BY_SEVERITY.index(mark.state), default=Mark(UP))
