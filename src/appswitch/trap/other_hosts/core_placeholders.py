"""Tracks the connects whose placeholder the core, the worker's C extension, has installed, while they go normally.

The core adds them to `Worker.background`, and completes them (native/core/transports/placeholders.c). One that fails,
is slow, or is used by Python is *escalated*: a `transports.background.BackgroundConnect` takes its place.
"""

import select
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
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


@dataclass(slots=True, eq=False)
class CorePlaceholder:
    """A connect of the socket `real` to the first of `rows`. It implements `Background` by escalating.

    `end`, `inode` and `port` belong to the placeholder, and `peer` is the worker's side of that. `timestamp` is the
    start time for the flow log. `started` is monotonic, and so is `ready_since`, which is set once both sockets are
    connected. `readers` are the threads that were blocked on the placeholder then, if there could be any. Unless the
    client `will_ask` for the result, its connect() is parked, as `waiter`.
    """

    promised: ClassVar[bool] = False

    owner: CorePlaceholders
    program: TrappedProgram
    call: Call
    process: int
    reach: Reach
    rows: Sequence[Service]
    translation: Translation | None
    end: SocketRecord
    inode: int
    port: int
    real: int
    peer: int
    timestamp: int
    started: float
    ready_since: float | None
    readers: set[int] | None
    will_ask: bool
    waiter: WaitingCall | None
    successor: Background | None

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
    """Watches the core's connects among `background`. `take_over` puts Python's form of one in its place."""

    def __init__(
        self, events: Events, background: Mapping[int, Background], take_over: Callable[[CorePlaceholder], Background]
    ) -> None:
        self._events, self._background, self._take_over = events, background, take_over
        self.is_enabled: Final = not features.left_out(features.CORE_PLACEHOLDER)
        #: Reports the cookie of a placeholder whose handshake has ended, or which the program has used.
        self._epoll = select.epoll()
        self.fd: Final = self._epoll.fileno()
        events.add_listener(self.fd)
        self._timer = Timer(events, events.owned_by(NOBODY, self._escalate_slow))
        self.checking = False
        self._park_timer = Timer(events, events.owned_by(NOBODY, self._escalate_parked))
        self._max_park_time = 0.0
        self.has_parked = False

    def take_over(self, connect: CorePlaceholder) -> Background:
        return self._events.owned_by(connect.program.number, self._take_over)(connect)

    def check_soon(self) -> None:
        self.checking = True
        self._timer.start(SLOW_AFTER)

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
        parked = [connect for connect in self._connects() if connect.waiter is not None]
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
