"""Keeps `Program.failing` up to date. Datagrams for such a program take the slow path, where they can fail over."""

from __future__ import annotations

import select
from collections.abc import Mapping

from appswitch.linux.event_loop import EventLoop
from appswitch.model.routing.affinity import FAILING
from appswitch.model.states import CHECK
from appswitch.relay.conntrack import Flows, Owner
from appswitch.relay.offload.offload import Offload
from appswitch.relay.program import Program
from appswitch.table.store import Table


class HealthWatch:
    def __init__(
        self, loop: EventLoop, table: Table, flows: Flows, offload: Offload, programs: Mapping[Owner, Program]
    ) -> None:
        self._loop, self._table, self._flows, self._offload, self._programs = loop, table, flows, offload, programs
        self._watcher = table.records.watch(CHECK)
        loop.watch(self._watcher.fd, select.EPOLLIN, self._on_change)

    def close(self) -> None:
        self._loop.forget(self._watcher.fd)
        self._watcher.close()

    def update(self, program: Program) -> None:
        mark = self._table.marks.of(program.id).get(CHECK)
        failing = mark is not None and mark.state in FAILING
        if failing == program.failing:
            return
        program.failing = failing
        for hop in self._flows.hops(program.id).values():
            if failing:
                self._offload.forget(hop.flow)
            elif isinstance(hop.to, Program) and hop.change is None and hop.to.addresses.isdisjoint(program.addresses):
                self._offload.consider(hop.flow, program, hop.to)

    def _on_change(self, _events: int) -> None:
        self._watcher.clear()
        for program in self._programs.values():
            self.update(program)
