"""Remembers the calls of one program that a signal has ended after the worker had acted on them.

Usually the answer then fails, and the repeated call gets the same result. But in about one such case in a hundred,
seccomp reports success although the thread has already stopped waiting. `calls.restarts` recognizes those restarts
where a second call would fail. Nothing can recognize them for accept(), so a program that takes signals during its
calls gets new descriptors in one atomic step for a while (`trap.answering.new_descriptors`).
"""

import errno
import time
from collections.abc import Callable
from typing import NamedTuple

from appswitch.linux.arch import NR
from appswitch.linux.syscalls.seccomp import Call
from appswitch.util.limits.bounded_dict import BoundedDict

#: Seconds after an interruption during which more are expected. The period grows each time that it was too short.
_FIRST_PERIOD = 10.0
_PERIOD_GROWTH = 4
#: The size of each dictionary that is keyed by thread. The oldest entry makes room, because threads exit unnoticed.
#: That thread's repeated call then counts as a new one.
MAX_THREADS = 4096
#: The errors of a handler that gave up because its call was gone, and those that only report a socket's state.
_NOT_REPEATED = (errno.ENOENT, errno.ENOBUFS, errno.EFAULT, errno.EBADF, errno.EISCONN, errno.EALREADY)


class LostConnect(NamedTuple):
    """The descriptor argument of a connect(), and the errno or 0 that its thread did not receive.

    `is_certain` is False if the answer seemed to arrive. It was then lost only if a tracer announces the thread's very
    next call as a restart.
    """

    number: int
    error: int
    is_certain: bool = True


class TakenError(NamedTuple):
    """An SO_ERROR that the worker has cleared from the socket with this cookie, and whether it seemed to arrive."""

    cookie: int
    error: int
    is_delivered: bool


class Interruptions:
    """The results that a program's threads may ask for again. The dictionaries are keyed by thread."""

    __slots__ = ("_period", "connects", "errors", "expected_until", "faulted", "on_addresses", "repeated", "restarts")

    def __init__(self) -> None:
        self.connects = BoundedDict[int, LostConnect](MAX_THREADS)
        self.errors = BoundedDict[int, TakenError](MAX_THREADS)
        #: The cookie of the last socket whose connect() an injected fault has refused.
        self.faulted = BoundedDict[int, int](MAX_THREADS)
        #: The number and the socket's cookie of the last call that `calls.restarts` took for a restart.
        self.repeated = BoundedDict[int, tuple[int, int]](MAX_THREADS)
        #: The id of the last call that a signal tracer has announced as a restart.
        self.restarts = BoundedDict[int, int](MAX_THREADS)
        self.on_addresses: Callable[[Call], None] = lambda call: None
        #: The monotonic time until which further interruptions are likely.
        self.expected_until = 0.0
        self._period = 0.0

    def note(self, call: Call, error: int = errno.ENOENT) -> None:
        """Record that a call was gone when it should get this errno, or 0. The default stands for no result."""
        self.expect_more()
        self.on_addresses(call)
        if call.nr == NR.connect and error not in _NOT_REPEATED:
            self.connects[call.tid] = LostConnect(call.a0, error)

    def on_interrupting_connect(self, call: Call) -> None:
        """Record that a connect() is answered with EINTR. If the thread missed that, its restart would wait forever."""
        self.connects[call.tid] = LostConnect(call.a0, errno.EINTR, is_certain=False)

    def on_injected_refusal(self, call: Call, cookie: int) -> None:
        """Record that a fault refuses a connect(). If the thread missed that, its restart would be another hit."""
        self.faulted[call.tid] = cookie
        self.connects[call.tid] = LostConnect(call.a0, errno.ECONNREFUSED, is_certain=False)

    def on_answer_received(self, tid: int) -> None:
        """Forget an uncertain result, because the thread has made a call that is not the restart of its connect()."""
        if (lost := self.connects.get(tid)) is not None and not lost.is_certain:
            del self.connects[tid]

    def expect_more(self) -> None:
        """Record that a signal has just interrupted some call."""
        now = time.monotonic()
        if now >= self.expected_until:
            self._period = self._period * _PERIOD_GROWTH or _FIRST_PERIOD
        self.expected_until = max(self.expected_until, now + self._period)

    def take_connect(self, call: Call) -> int | None:
        """Forget the thread's lost connect(), and return its result if this call is for the same descriptor."""
        lost = self.connects.pop(call.tid, None)
        if lost is None or lost.number != call.a0:
            return None
        return lost.error if lost.is_certain or self.restarts.get(call.tid) == call.id else None
