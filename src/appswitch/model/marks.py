"""The *marks* that the service table keeps for each program, and for the host, by *cause*.

A health check, a drain and an accept queue each impose a state on instances (states.py), and the most severe one wins.
The mark of a drain also has the progress of a stop. Two further causes impose no state, and name an egress gateway.
"""

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import NamedTuple

from appswitch.model.states import DRAINING, SLOW, STALLED, STARTING, STOPPING, UNHEALTHY, UP

_BY_SEVERITY = (UP, SLOW, STALLED, STARTING, UNHEALTHY, DRAINING, STOPPING)

#: The causes that affect all instances of a program.
CHECK = "check"
DRAIN = "drain"
#: Causes whose marks change no state. Their `detail` names the program's egress gateway for one address family.
GATEWAY4 = "gateway 4"
GATEWAY6 = "gateway 6"
#: Used in place of a program's number to mark all programs of this host, including future ones.
HOST = 0
DEFAULT_GRACE = 15.0  # seconds


class StopState(Enum):
    """How far the stop of a program has come. `switch/supervisor/programs/stopping.py` has the transitions."""

    #: It gets no new connections from the hosts that know of the stop, and its open ones are awaited.
    DRAINING = auto()
    #: Its open connections are still awaited, and its ports for other hosts refuse new ones.
    REFUSING = auto()
    #: It has got SIGTERM, and its exit is awaited.
    TERMINATING = auto()
    #: Nothing is awaited: the program is only drained, or the caller of the stop terminates it.
    SETTLED = auto()


class Mark(NamedTuple):
    """The state that one cause imposes. The fields after `detail` apply to a program that is being stopped.

    Its connections are awaited until `until` (monotonic clock). With `signal`, it then gets SIGTERM, and has `grace`
    seconds, until `overdue_at`, to stop its own children. So that the stop resumes after a restart, `original` lists
    its processes at that SIGTERM, and `signalled` those that have got one.
    `refusing` means that its ports for other hosts accept no more connections.

    The table and the keeper store a mark as a list, so the order of the fields is fixed.
    """

    state: str
    detail: str = ""  # the reason for the state
    until: float | None = None
    signal: bool = False
    grace: float = DEFAULT_GRACE
    overdue_at: float | None = None
    original: Sequence[str] = ()
    signalled: Sequence[str] = ()
    refusing: bool = False

    @property
    def stop_state(self) -> StopState:
        """The progress of the stop that a drain's mark records."""
        if self.until is not None:
            return StopState.REFUSING if self.refusing else StopState.DRAINING
        return StopState.SETTLED if self.overdue_at is None else StopState.TERMINATING


Marks = Mapping[str, Mark]
"""The marks of a program or of the host, by cause."""


def queue_cause(instance: int) -> str:
    return f"queue {instance}"


def most_severe(host_marks: Marks, program_marks: Marks, instance: int) -> Mark:
    marks = [*host_marks.values(), *(program_marks.get(cause) for cause in (CHECK, DRAIN, queue_cause(instance)))]
    return max(filter(None, marks), key=lambda mark: _BY_SEVERITY.index(mark.state), default=Mark(UP))


def gateway_mark(host: str) -> Mark:
    """Return the mark, for GATEWAY4 or GATEWAY6, that makes this host a program's egress gateway."""
    return Mark(UP, host)


def gateway_of(marks: Marks, cause: str) -> str | None:
    """Return the host of a program's egress gateway for GATEWAY4 or GATEWAY6, if it has one."""
    mark = marks.get(cause)
    return mark.detail if mark else None
