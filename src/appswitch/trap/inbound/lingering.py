"""Keeps the ports of closed listeners open for other hosts, which learn of a close late.

A port lingers only while its listener has a *successor*: another listener of this host that can take its connections.
Otherwise it must refuse them, so that their clients fail over. A `row` is a listener's entry in the service table.
"""

import time
from collections.abc import Callable
from typing import NamedTuple

from appswitch.linux.events.timers import Timer
from appswitch.model.routing.successors import successors
from appswitch.model.service import Service
from appswitch.table.store import Table
from appswitch.trap.events import NOBODY, Events

#: Seconds for which a port lingers. That covers the repair of several lost updates.
LINGER = 10.0
#: Seconds for which it lingers after it has last held clients back. Linux repeats a SYN after at most 64 s by default.
LINGER_AFTER_FULL = 70.0
#: The maximum number of lingering ports in one worker. Beyond it, the oldest is closed.
MAX_PORTS = 128
_POLL_INTERVAL = 0.05


class _Port(NamedTuple):
    row: Service
    number: int  # of the port on this host
    until: float
    close: Callable[[], None]
    full_at: Callable[[], float | None]

    def may_have_waiting_clients(self, now: float) -> bool:
        full_at = self.full_at()
        return full_at is not None and now < full_at + LINGER_AFTER_FULL

    def has_expired(self, now: float) -> bool:
        return self.until <= now and not self.may_have_waiting_clients(now)


class LingeringPorts:
    """One worker's lingering ports. The table is polled while there are any."""

    def __init__(self, table: Table, events: Events) -> None:
        self._table, self._timer = table, Timer(events, events.owned_by(NOBODY, self._poll))
        #: Oldest first.
        self._ports: list[_Port] = []
        self._seen_version = -1

    def add(
        self, row: Service, number: int, close: Callable[[], None], full_at: Callable[[], float | None] = lambda: None
    ) -> None:
        """Call `close` once the port of a closed listener is no longer needed. Without a successor, that is now.

        `full_at` returns when a connection at the port last had to wait for a full queue.
        """
        if not self._has_successor(row):
            close()
            return
        self._ports.append(_Port(row, number, time.monotonic() + LINGER, close, full_at))
        if len(self._ports) > MAX_PORTS:
            self.close_oldest()
        self._timer.start(_POLL_INTERVAL)

    def may_have_waiting_clients(self) -> bool:
        """Return whether the kernel may still be holding back clients of any of the ports."""
        return any(port.may_have_waiting_clients(time.monotonic()) for port in self._ports)

    def close_oldest(self) -> bool:
        """Close the port that has lingered longest. Return False if there is none."""
        if not self._ports:
            return False
        self._ports.pop(0).close()
        return True

    def close_at(self, number: int) -> None:
        """Close the port with this number, if it lingers."""
        self._close_if(lambda port: port.number == number)

    def close_unneeded(self) -> None:
        """Close the ports whose time is over, or whose successors are gone."""
        if not self._ports:
            return
        now, version = time.monotonic(), self._table.version()
        has_changed, self._seen_version = version != self._seen_version, version
        self._close_if(lambda port: port.has_expired(now) or (has_changed and not self._has_successor(port.row)))

    def _close_if(self, condition: Callable[[_Port], bool]) -> None:
        for port in list(filter(condition, self._ports)):
            self._ports.remove(port)
            port.close()

    def _poll(self) -> None:
        self.close_unneeded()
        if self._ports:
            self._timer.start(_POLL_INTERVAL)

    def _has_successor(self, row: Service) -> bool:
        return bool(successors(row, self._table.lookup(row.vip, row.port)[0]))
