"""Tracks the connects over the network that the core, the worker's C extension, has started, while they go normally.

The core adds and completes them (native/core/transports/handshakes.c).
A handshake that fails, is slow, is interrupted, or is looked up
by Python is *escalated*: it leaves this table, and Python continues it as if it had started it.
"""

import os
import select
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import Final

from appswitch.linux.events.timers import Timer
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.routing.cluster_ip import Translation
from appswitch.model.routing.results import Reach
from appswitch.model.service import Service
from appswitch.peer.dialer import CONNECT_TIMEOUT
from appswitch.table.connections.ends import SocketRecord
from appswitch.trap.answering.waiting_calls import WaitingCall
from appswitch.trap.decisions import EgressPlan
from appswitch.trap.events import NOBODY, Events
from appswitch.trap.program import TrappedProgram

#: Seconds after which a handshake is slow, and between checks for slow ones. Their sum is below CONNECT_TIMEOUT.
SLOW_AFTER, _CHECK_INTERVAL = 0.25, 0.5


@dataclass(slots=True, eq=False)
class Handshake:
    """A TCP handshake with the first of `rows`, the instances that `reach` routes to. The program has the socket.

    `end` is the worker's record of that socket. `timestamp` is the start time for the flow log, and `started` is
    monotonic. For a blocking connect(), `waiter` is the unanswered call and `fd` our copy of the socket; else None, -1.
    For an outside address, `reach` is the plan and there are no `rows`.
    """

    owner: Handshakes
    program: TrappedProgram
    call: Call
    process: int
    reach: Reach | EgressPlan
    rows: Sequence[Service]
    translation: Translation | None  # set if `reach` is the decision for an endpoint of a ClusterIP
    end: SocketRecord
    inode: int
    timestamp: int
    started: float
    waiter: WaitingCall | None
    fd: int

    def __call__(self) -> None:
        """Escalate the handshake. This runs as the clean-up of a cancelled `waiter`."""
        self.owner.escalate(self.end.cookie)


class Handshakes:
    """The open handshakes. `connecting` returns the cookies in SYN_SENT; `take_over` continues an escalated one."""

    def __init__(
        self, events: Events, connecting: Callable[[], set[int]], take_over: Callable[[Handshake], None]
    ) -> None:
        self._events, self._connecting, self._take_over = events, connecting, take_over
        #: The handshakes by socket cookie, oldest first.
        self.by_cookie: Final[dict[int, Handshake]] = {}
        #: Reports the cookie of a socket that has failed, or has connected for a blocked call. It holds no socket open.
        self._epoll = select.epoll()
        self.fd: Final = self._epoll.fileno()
        events.add_listener(self.fd)
        self._has_events = select.poll()
        self._has_events.register(self.fd, select.POLLIN)
        self._timer = Timer(events, events.owned_by(NOBODY, self._check))
        self.checking = False

    def escalate(self, cookie: int) -> None:
        """Pass a socket's handshake to Python, if it has one."""
        if (handshake := self.by_cookie.pop(cookie, None)) is None:
            return
        try:
            self._events.owned_by(handshake.program.number, self._take_over)(handshake)
        finally:
            if handshake.fd >= 0:
                os.close(handshake.fd)

    def check_soon(self) -> None:
        self.checking = True
        self._timer.start(_CHECK_INTERVAL)

    def _check(self) -> None:
        """Escalate the slow handshakes, and drop those that are too old for a failover."""
        now = time.monotonic()
        old = list(takewhile(lambda candidate: now - candidate.started >= SLOW_AFTER, self.by_cookie.values()))
        try:
            connecting = self._connecting() if old else set()
        except OSError:
            connecting = set(self.by_cookie)
        # A socket that has left SYN_SENT may have just failed, and the core must see that event first.
        unreported = bool(self._has_events.poll(0))
        for handshake in old:
            if handshake.waiter is not None or handshake.end.cookie in connecting:
                self._events.guard(self.escalate, handshake.end.cookie)
            elif now - handshake.started >= CONNECT_TIMEOUT and not unreported:
                self.by_cookie.pop(handshake.end.cookie, None)
        self.checking = False
        if self.by_cookie:
            self.check_soon()
