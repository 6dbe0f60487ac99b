"""Has the mirror check other hosts' rows again when the policy's owners change."""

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
    """Runs until it is cancelled. `on_written` is called after rows have been written."""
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
    while True:
        while mirror.write():
            await asyncio.sleep(0)
        if mirror.is_written:
            return
        await asyncio.sleep(_RETRY_INTERVAL)
        mirror.retry()
