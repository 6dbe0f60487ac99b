"""Keeps `RelayProgram.failing` in step with health checks.

Datagrams for a failing program must take the relay's slow path, not the kernel's offload, so that they can fail over.
"""

from __future__ import annotations

import select
from collections.abc import Mapping

from appswitch.linux.event_loop import EventLoop
from appswitch.model.states import CHECK, FAILING
from appswitch.relay.conntrack import FlowTable, Owner
from appswitch.relay.offload.offload import Offload
from appswitch.relay.program import RelayProgram
from appswitch.table.store import Table


class HealthWatch:
    def __init__(
        self, loop: EventLoop, table: Table, flows: FlowTable, offload: Offload, programs: Mapping[Owner, RelayProgram]
    ) -> None:
        self._loop, self._table, self._flows, self._offload, self._programs = loop, table, flows, offload, programs
        self._watcher = table.records.watch(CHECK)
        loop.watch(self._watcher.fd, select.EPOLLIN, self._on_change)

    def close(self) -> None:
        self._loop.forget(self._watcher.fd)
        self._watcher.close()

    def update(self, program: RelayProgram) -> None:
        """Refresh the program's flag. Stop offloading its conversations while it fails, and resume afterwards."""
        check = self._table.marks.of(program.id).get(CHECK)
        failing = check is not None and check.state in FAILING
        if failing == program.failing:
            return
        program.failing = failing
        for hop in self._flows.hops(program.id).values():
            if failing:
                self._offload.forget(hop.flow)
            elif (
                isinstance(hop.to, RelayProgram)
                and hop.change is None
                and hop.to.addresses.isdisjoint(program.addresses)
            ):
                self._offload.consider(hop.flow, program, hop.to)

    def _on_change(self, _events: int) -> None:
        self._watcher.clear()
        for program in self._programs.values():
            self.update(program)
