"""Failover for one outgoing connection: try each candidate in order until one connects.

    IDLE ──next──> CONNECTING ──ready──> CONNECTED
                     ^     │ error or timeout   │ reset before use
                     └─────┼────────────────────┘
      a candidate is left  └──none is left──> FAILED

No sockets and no timers here. A subclass supplies the I/O, and calls `poll` on each event and at `deadline`.

The last candidate gets TCP's usual timeout, and a client's SO_SNDTIMEO covers all attempts together.

An instance that refuses or has no route is left immediately, and one that does not answer after 1.5 seconds. For the
following 10 seconds, the silent host is tried last.
"""

import errno
import math
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from enum import Enum

from appswitch.model.service import Service
from appswitch.peer.hosts import Hosts

#: Seconds for a candidate while others are left. Covers one lost SYN, which is resent after 1 s (RFC 6298, 2.1).
CONNECT_TIMEOUT = 1.5
#: Seconds for the last candidate of a connection from or to a gateway.
LAST_TIMEOUT = 10.0


class State(Enum):
    IDLE = "no candidate has been tried"
    CONNECTING = "waiting for the current candidate"
    CONNECTED = "the current candidate has the connection"
    FAILED = "all candidates have failed; final"


class Dialer(ABC):
    """The state machine. `hosts` learns of remote failures, so that later connections try those instances last."""

    #: The current candidate, once one has been tried.
    row: Service

    def __init__(
        self,
        hosts: Hosts,
        rows: Iterable[Service],
        last_timeout: float = math.inf,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._hosts, self._rows, self._last_timeout, self._clock = hosts, list(rows), last_timeout, clock
        self.state = State.IDLE
        self.attempts = 0
        #: When the current attempt began.
        self.started_at = 0.0
        #: The errno of the last failure.
        self.code = errno.ECONNREFUSED
        #: Receives the outcome of each attempt: an errno, or 0.
        self.recorder: Callable[[Service, int], None] = lambda row, code: None
        self._recorded: int | None = None
        self._extended_to = 0.0

    def _is_eligible(self, row: Service) -> bool:
        """Return False to skip a candidate without counting a failure."""
        return True

    @abstractmethod
    def _open(self) -> bool:
        """Start connecting to `row`, and return whether it is ready already. Raises OSError to fail over."""

    @abstractmethod
    def _is_ready(self) -> bool:
        """Continue the handshake, and return whether it is complete. Raises OSError to fail over."""

    @abstractmethod
    def _abort(self, error: OSError) -> None:
        """Clean up after a failed attempt."""

    @property
    def more(self) -> bool:
        """Whether untried candidates are left."""
        return bool(self._rows)

    @property
    def deadline(self) -> float:
        return self._extended_to or self.started_at + (CONNECT_TIMEOUT if self._rows else self._last_timeout)

    def extend(self, seconds: float) -> None:
        """Give the current candidate this long from now."""
        self._extended_to = self._clock() + seconds

    def next(self) -> State:
        """Move on to the next candidate that does not fail immediately."""
        while self._rows:
            if self._is_eligible(row := self._rows.pop(0)):
                self._begin(row)
                try:
                    return self._connected() if self._open() else self.state
                except OSError as error:
                    self._failed(error)
        self.state = State.FAILED
        return self.state

    def poll(self) -> State:
        """Check the current candidate, and fail over if it has failed or timed out."""
        if self.state is State.FAILED:
            return self.state
        try:
            if self._is_ready():
                return self._connected()
            if self._clock() < self.deadline:
                return self.state
            self._timed_out()
            raise TimeoutError(errno.ETIMEDOUT, "no answer")
        except OSError as error:
            self._failed(error)
        return self.next()

    def record(self, code: int) -> None:
        """Report the outcome of the current attempt, unless the same was reported last."""
        if code != self._recorded:
            self._recorded = code
            self.recorder(self.row, code)

    def mark_recorded(self, code: int) -> None:
        """Note that the caller has already reported this outcome of the current attempt."""
        self._recorded = code

    def _begin(self, row: Service) -> None:
        self.state, self.row, self.started_at = State.CONNECTING, row, self._clock()
        self._recorded, self._extended_to = None, 0.0
        self.attempts += 1
        if row.remote:
            self._hosts.dialing(row, self.started_at + 2 * CONNECT_TIMEOUT)

    def _timed_out(self) -> None:
        if self.row.remote:
            self._hosts.was_silent(self.row.real[0], self._clock())

    def _connected(self) -> State:
        self.state = State.CONNECTED
        self.record(0)
        if self.row.remote:
            self._hosts.connected(self.row)
        return self.state

    def _failed(self, error: OSError) -> None:
        self.code = error.errno or errno.ECONNREFUSED
        self.record(self.code)
        if self.row.remote:
            self._hosts.failed(self.row, self.code, self._clock())
        self._abort(error)
