"""Connects to other hosts that the compiled core has begun, for as long as nothing unusual happens to them.

The core adds and completes them (native/handshakes.c). One that fails, takes long, is interrupted, or is asked about
in Python is *escalated*: it leaves this table and becomes a `RemoteConnect`, as if Python had begun it.
"""

from __future__ import annotations

import os
import select
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import Final

from appswitch.linux.seccomp import Call
from appswitch.linux.timers import Timer
from appswitch.model.routing.resolve import Reach
from appswitch.model.service import Service
from appswitch.peer.dialer import CONNECT_TIMEOUT
from appswitch.table.ends import End
from appswitch.trap.events import Events
from appswitch.trap.program import Program
from appswitch.trap.waiting_calls import WaitingCall

#: Seconds after which a handshake is slow, and between two checks for those. Their sum is below CONNECT_TIMEOUT.
SLOW, _CHECK_EVERY = 0.25, 0.5


@dataclass(slots=True, eq=False)
class Handshake:
    """With the first of `rows`. The program has the socket. `began` is for its flow, `started` is monotonic time.

    A blocking connect() waits as `waiter`, and `fd` is our copy of the socket. Otherwise they are None and -1.
    """

    owner: Handshakes
    program: Program
    call: Call
    process: int
    reach: Reach
    rows: Sequence[Service]
    end: End
    inode: int
    began: int
    started: float
    waiter: WaitingCall | None
    fd: int

    def __call__(self) -> None:
        """The clean-up of its waiter, which was cancelled."""
        self.owner.escalate(self.end.cookie)


class Handshakes:
    """`connecting` gives the cookies of the sockets in SYN_SENT. `take_over` continues an escalated handshake."""

    def __init__(
        self, events: Events, connecting: Callable[[], set[int]], take_over: Callable[[Handshake], None]
    ) -> None:
        self._events, self._connecting, self._take_over = events, connecting, take_over
        #: The oldest first.
        self.by_cookie: Final[dict[int, Handshake]] = {}
        #: Reports by cookie when a socket has failed, or is connected for a call that waits. It keeps none open.
        self._epoll = select.epoll()
        self.fd: Final = self._epoll.fileno()
        events.add_listener(self.fd)
        self._has_events = select.poll()
        self._has_events.register(self.fd, select.POLLIN)
        self._timer = Timer(events, self._check)
        self.checking = False

    def escalate(self, cookie: int) -> None:
        """Does nothing for a socket that is not here."""
        handshake = self.by_cookie.pop(cookie, None)
        if handshake is None:
            return
        try:
            self._take_over(handshake)
        finally:
            if handshake.fd >= 0:
                os.close(handshake.fd)

    def check_soon(self) -> None:
        self.checking = True
        self._timer.start(_CHECK_EVERY)

    def _check(self) -> None:
        """Escalate the slow ones, and forget those whose time for a failover is over."""
        now = time.monotonic()
        old = list(takewhile(lambda each: now - each.started >= SLOW, self.by_cookie.values()))
        try:
            connecting = self._connecting() if old else set()
        except OSError:
            connecting = set(self.by_cookie)
        # One that is not connecting any more may have failed a moment ago: the core must see that event first.
        unreported = bool(self._has_events.poll(0))
        for handshake in old:
            if handshake.waiter is not None or handshake.end.cookie in connecting:
                self._events.guard(self.escalate, handshake.end.cookie)
            elif now - handshake.started >= CONNECT_TIMEOUT and not unreported:
                self.by_cookie.pop(handshake.end.cookie, None)
        self.checking = False
        if self.by_cookie:
            self.check_soon()
