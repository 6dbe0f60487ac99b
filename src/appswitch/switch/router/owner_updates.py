"""Rechecks other hosts' rows in the service table whenever the policy's `[[owner]]` entries change.

These reserve names and addresses for certain users and hosts. cluster/mirror.py omits the rows that violate them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import closing

from appswitch.cluster.mirror import Mirror
from appswitch.table import changes
from appswitch.table.store import Table

#: Seconds between attempts to write rows into a full table.
_RETRY_INTERVAL = 1.0


async def follow_owners(table: Table, mirror: Mirror, on_written: Callable[[], None]) -> None:
    """Watch the policy and update the rows until cancelled. `on_written` is called after rows have been written."""
    loop, changed = asyncio.get_running_loop(), asyncio.Event()
    with closing(changes.Watcher(table.directory, changes.ACCESS)) as watcher:
        while True:
            watcher.clear()
            if mirror.follow_owners():
                await _write(mirror)
                on_written()
            changed.clear()
            loop.add_reader(watcher.fd, changed.set)
            try:
                await changed.wait()
            finally:
                loop.remove_reader(watcher.fd)


async def _write(mirror: Mirror) -> None:
    """Write all pending rows, yielding to the loop between batches and retrying while the table is full."""
    while True:
        while mirror.write():
            await asyncio.sleep(0)
        if mirror.is_written:
            return
        await asyncio.sleep(_RETRY_INTERVAL)
        mirror.retry()
