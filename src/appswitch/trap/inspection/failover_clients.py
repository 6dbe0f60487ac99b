"""Knows how a program's clients are served while a non-blocking connect may still fail over.

Every client gets a placeholder, except those of `model.routing.client_kinds`. A placeholder can be replaced only during
a trapped call, so the data of a client that never reads SO_ERROR would have to be copied. Until a client has read it,
its connect() is therefore parked for a moment, in which a server nearby answers.

A connect() is parked for at most 5 ms, which is enough on a LAN, and not at all if its host has been slower three times
in a row. The clients without a placeholder are nginx, HAProxy and Go programs that have loaded no other network code.
For them, poll() reports an error for a moment, which they survive.
"""

import time
from typing import Final

from appswitch.linux import features
from appswitch.linux.process import image
from appswitch.model.routing.client_kinds import survives_failover
from appswitch.util.limits.bounded_dict import BoundedDict

#: Seconds after which a process is examined again, because it may have loaded a library.
_RECHECK_INTERVAL = 5.0
#: The size of each dictionary. A client that was evicted is examined, and parked, like a new one.
_MAX_CACHED = 1024

#: A process, and the address of its call of connect(). That address changes when it executes another program.
Client = tuple[int, int]


class FailoverClients:
    def __init__(self) -> None:
        #: The time until which each client needs no placeholder. The compiled core asks Python about any other.
        self.direct_until: Final = BoundedDict[Client, float](_MAX_CACHED)
        #: The clients whose next SO_ERROR is awaited, by process. The compiled core leaves that call to Python.
        self.observed: Final = BoundedDict[int, Client](_MAX_CACHED)
        #: The time until which each client needs a placeholder.
        self._placeholder_until = BoundedDict[Client, float](_MAX_CACHED)
        #: Whether a client reads SO_ERROR before it uses a socket, as far as that has been observed.
        self._reads_error = BoundedDict[Client, bool](_MAX_CACHED)

    def needs_placeholder(self, client: Client) -> bool:
        now = time.monotonic()
        if now < self._placeholder_until.get(client, 0.0):
            return True
        if now < self.direct_until.get(client, 0.0):
            return False
        pid, _ = client
        is_direct = not features.left_out(features.DIRECT_FAILOVER) and survives_failover(*image.read(pid))
        (self.direct_until if is_direct else self._placeholder_until)[client] = now + _RECHECK_INTERVAL
        return not is_direct

    def reads_error(self, client: Client) -> bool:
        """Return whether the client is known to ask for the result of its connects. If that is open, observe it."""
        if client not in self._reads_error:
            pid, _ = client
            self.observed[pid] = client
        return self._reads_error.get(client, False)

    def on_error_read(self, pid: int, *, is_before_use: bool) -> None:
        """Record that an observed process has read SO_ERROR. It counts only for a new connection that is unused."""
        client = self.observed.pop(pid)
        if is_before_use and client not in self._reads_error:
            self._reads_error[client] = True

    def on_copied(self, client: Client) -> None:
        """Record that a client has not asked in time. Its connects are parked from now on, even if some of them ask."""
        self._reads_error[client] = False
