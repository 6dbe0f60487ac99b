"""Tracks the connects whose placeholder the core, the worker's C extension, has installed, while they go normally.

The core adds them to `Worker.background`, and completes them (native/core/transports/placeholders.c). A connect that
fails, is slow, or is used by Python is *escalated*: a `transports.background.BackgroundConnect` takes its place. That
module has a worked example of a placeholder.

A connect begins as CONNECTING or as PARKED, and changes as follows. When it is done, its record is dropped.

    state        event                                                  next state
    CONNECTING   the real socket connects                               READY
    READY        the client reads SO_ERROR, and gets the real socket    done
    PARKED       the real socket connects, and the client gets it       done
    PARKED       `remote.MAX_PARK_TIME` has passed                      ESCALATED
    any          `SLOW_AFTER` has passed, the handshake fails, the      ESCALATED
                 client uses the placeholder, or Python needs it

The core sets no timer for a single connect. Two timers serve them all, and the core starts each unless it is running.
"""

import select
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, ClassVar, Final

from appswitch.linux import features
from appswitch.linux.events.timers import Timer
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.routing.cluster_ip import Translation
from appswitch.model.routing.results import Reach
from appswitch.model.service import Service
from appswitch.table.connections.ends import SocketRecord
from appswitch.trap.answering.waiting_calls import WaitingCall
from appswitch.trap.events import NOBODY, Events
from appswitch.trap.other_hosts.background import Background
from appswitch.trap.other_hosts.handshakes import SLOW_AFTER
from appswitch.trap.program import TrappedProgram


class PlaceholderState(Enum):
    """The state of a `CorePlaceholder`. The module's docstring has the transitions."""

    CONNECTING = auto()  # connect() has returned EINPROGRESS, and the real socket is not connected yet
    PARKED = auto()  # connect() has not returned, because the client is not expected to ask for the result
    READY = auto()  # both sockets are connected, and the client has yet to read SO_ERROR
    ESCALATED = auto()  # Python has taken the connect over


@dataclass(slots=True, eq=False)
class CorePlaceholder:
    """A connect of the socket `real` to the first of `rows`. It implements `Background` by escalating."""

    promised: ClassVar[bool] = False

    owner: CorePlaceholders
    program: TrappedProgram
    call: Call
    process: int
    reach: Reach
    rows: Sequence[Service]
    translation: Translation | None
    #: The placeholder's record, inode and port.
    end: SocketRecord
    inode: int
    port: int
    #: The worker's descriptors of the real socket, and of the socket to which the placeholder connects.
    real: int
    peer: int
    #: The time of the start for the flow log, and by the monotonic clock.
    timestamp: int
    started: float
    #: The monotonic time at which both sockets were connected, or None before that.
    ready_since: float | None
    #: The threads that were blocked on the placeholder at that time, or None if there could be none.
    readers: set[int] | None
    #: Whether the client is expected to read SO_ERROR. Otherwise its connect() is parked, as `waiter`.
    will_ask: bool
    waiter: WaitingCall | None
    #: Python's form of the connect, after the escalation.
    successor: Background | None

    @property
    def state(self) -> PlaceholderState:
        """The state follows from the fields that the core writes anyway, so keeping it costs a connect nothing."""
        if self.successor is not None:
            return PlaceholderState.ESCALATED
        if self.waiter is not None:
            return PlaceholderState.PARKED
        return PlaceholderState.CONNECTING if self.ready_since is None else PlaceholderState.READY

    def escalate(self) -> Background:
        """Pass the connect to Python, unless that has happened, and return its new form."""
        if self.successor is None:
            self.successor = self.owner.take_over(self)
        return self.successor

    def pending_error(self, attempt: Any) -> int:
        return self.escalate().pending_error(attempt)

    def connect_again(self, attempt: Any) -> bool:
        return self.escalate().connect_again(attempt)

    def fail(self, code: int) -> None:
        self.escalate().fail(code)

    def splice(self) -> None:
        self.escalate().splice()

    def prepare_for_restart(self) -> None:
        self.escalate().prepare_for_restart()

    def close(self) -> None:
        self.escalate().close()


class CorePlaceholders:
    """Watches the core's connects among `background`. `take_over` puts Python's form of a connect in its place."""

    def __init__(
        self, events: Events, background: Mapping[int, Background], take_over: Callable[[CorePlaceholder], Background]
    ) -> None:
        self._events, self._background, self._take_over = events, background, take_over
        self.is_enabled: Final = not features.left_out(features.CORE_PLACEHOLDER)
        #: Reports the cookie of a placeholder whose handshake has ended, or which the program has used.
        self._epoll = select.epoll()
        self.fd: Final = self._epoll.fileno()
        events.add_listener(self.fd)
        self._slow_timer = Timer(events, events.owned_by(NOBODY, self._escalate_slow))
        #: Whether the timer for slow connects runs.
        self.checking = False
        self._park_timer = Timer(events, events.owned_by(NOBODY, self._escalate_parked))
        self._max_park_time = 0.0
        #: Whether the timer for parked connects runs.
        self.has_parked = False

    def take_over(self, connect: CorePlaceholder) -> Background:
        return self._events.owned_by(connect.program.number, self._take_over)(connect)

    def check_soon(self) -> None:
        """Escalate each connect that is still here `SLOW_AFTER` seconds after its start."""
        self.checking = True
        self._slow_timer.start(SLOW_AFTER)

    def limit_parking_to(self, seconds: float) -> None:
        """Escalate each connect whose call is still parked this long after its start."""
        self.has_parked, self._max_park_time = True, seconds
        self._park_timer.start(seconds)

    def _escalate_slow(self) -> None:
        self.checking = False
        if self._escalate_older(self._connects(), SLOW_AFTER):
            self.check_soon()

    def _escalate_parked(self) -> None:
        self.has_parked = False
        parked = [connect for connect in self._connects() if connect.state is PlaceholderState.PARKED]
        if remaining := self._escalate_older(parked, self._max_park_time):
            self.has_parked = True
            self._park_timer.start(remaining[0].started + self._max_park_time - time.monotonic())

    def _connects(self) -> list[CorePlaceholder]:
        """Return the core's connects, oldest first."""
        return [connect for connect in self._background.values() if isinstance(connect, CorePlaceholder)]

    def _escalate_older(self, connects: Sequence[CorePlaceholder], seconds: float) -> list[CorePlaceholder]:
        """Escalate those connects that began this long ago, and return the others."""
        limit = time.monotonic() - seconds
        for connect in connects:
            if connect.started <= limit:
                self._events.guard(connect.escalate)
        return [connect for connect in connects if connect.started > limit]
