"""Delays the reply to listen() until clients whose connect() is routed by BPF programs can reach the new listener."""

import time
from collections.abc import Callable
from functools import partial

from appswitch.linux.syscalls.seccomp import Call
from appswitch.table import changes, compiled
from appswitch.table.store import Table
from appswitch.trap.answering.waiting_calls import PendingCalls, WaitingCall
from appswitch.trap.program import TrappedProgram


class CompiledMaps:
    """Waits for the *compiler*, the process that copies the service table to BPF maps.

    After `watch`, each update of the maps calls `on_update`.
    """

    def __init__(self, table: Table, pending: PendingCalls, on_update: Callable[[], object]) -> None:
        self._table = table
        self._pending = pending
        self._on_update = on_update
        self._watcher: changes.Watcher | None = None
        self._waiting: dict[WaitingCall, int] = {}  # each unanswered call, with the table version that it waits for

    def watch(self) -> None:
        if self._watcher is None:
            watcher = self._watcher = changes.Watcher(self._table.directory, compiled.DONE)
            self._pending.events.watch(watcher.fd, partial(self._on_done, watcher))

    def delay_reply(self, program: TrappedProgram, call: Call) -> bool:
        """Return False if the maps reflect the current table. Otherwise reply once they do, or after a timeout."""
        directory = self._table.directory
        version = self._table.version()
        if not compiled.is_behind(directory, version):
            return False
        self.watch()
        waiting = self._pending.park(program, call)
        self._waiting[waiting] = version
        waiting.at_end(partial(self._waiting.pop, waiting))
        waiting.until(time.monotonic() + compiled.TIMEOUT, on_timeout=0)  # errno 0: listen() succeeds anyway
        changes.wake(directory, compiled.REQUEST)
        return True

    def _on_done(self, watcher: changes.Watcher, _events: int) -> None:
        watcher.clear()
        for waiting, version in list(self._waiting.items()):
            if not compiled.is_behind(self._table.directory, version):
                waiting.answer()
        self._on_update()
