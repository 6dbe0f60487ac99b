"""Remembers the nodes that a direct connection did not reach, although the pod network did.

Each worker decides for itself. It also writes a record with the time, from which `appswitch status` reports the node.
"""

import logging
import time
from contextlib import suppress

from appswitch.table.store import Table

log = logging.getLogger("appswitch.worker")

#: The kind of the records. Their key is the node's name.
KIND = "blocked-host"
#: Seconds until one connection tries the direct path again, and for which `status` reports a failure.
RETRY_INTERVAL, _REPORTED_FOR = 30.0, 600.0


class BlockedHosts:
    def __init__(self, table: Table) -> None:
        self._table = table
        self._retry_at: dict[str, float] = {}

    def __contains__(self, host: str) -> bool:
        return host in self._retry_at

    def should_try(self, host: str) -> bool:
        """Return whether a connection should try the direct path. For a blocked node, one in each interval does."""
        if host in self._retry_at:
            if time.monotonic() < self._retry_at[host]:
                return False
            self._retry_at[host] = time.monotonic() + RETRY_INTERVAL
        return True

    def add(self, host: str) -> None:
        if host not in self._retry_at:
            log.warning("direct connections to the node %s fail: pods reach it over the pod network", host)
        self._retry_at[host] = time.monotonic() + RETRY_INTERVAL
        self._write(host, int(time.time()))

    def discard(self, host: str) -> None:
        self._retry_at.pop(host, None)
        if self._table.records.get(KIND, host) is not None:
            self._write(host, None)

    def _write(self, host: str, value: int | None) -> None:
        with suppress(OSError, ValueError):  # the disk is full, or the name is too long
            self._table.records.put(KIND, host, value)


def recent(table: Table, now: float) -> list[str]:
    """Return the nodes to which this host has recently had to fall back."""
    return [each.key for each in table.records.of_kind(KIND) if not each.host and now - each.value < _REPORTED_FOR]
