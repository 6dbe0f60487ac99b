"""Caches a worker's routing decisions."""

from __future__ import annotations

from typing import Final

from appswitch.model.routing.cluster_ip import Translate
from appswitch.model.routing.results import Decision
from appswitch.model.routing.route import Caller
from appswitch.table.routes import Dependencies, Routes
from appswitch.table.store import Table
from appswitch.trap.program import TrappedProgram

_MAX_ENTRIES = 10_000


class Decisions:
    """The cache. The compiled core reads it too, but acts only on a `Reach` of the table's current version."""

    def __init__(self, table: Table, routes: Routes) -> None:
        self._table, self._routes = table, routes
        #: By program, destination and port. An entry starts with the table version at which it was last valid.
        self._known: Final[dict[tuple[int, bytes, int], tuple[int, Decision | Translate, Dependencies]]] = {}

    def decide(self, program: TrappedProgram, destination: bytes, port: int) -> Decision | Translate:
        """Return the decision for a connect. It is made again only if something that it depends on has changed."""
        version = self._table.version()
        key = (program.number, destination, port)
        if (known := self._known.get(key)) is not None:
            since, decision, (addresses, virtual) = known
            if virtual is None or virtual == (destination in self._routes.virtual):
                if since == version:
                    return decision
                if addresses is not None and max(map(self._table.generation, addresses)) <= since:
                    self._known[key] = version, decision, known[2]
                    return decision
        container = None if program.engine is None else program.engine.container
        caller = Caller(program.identity, program.options.egress, container)
        decision, dependencies = self._routes.connect(caller, destination, port)
        if len(self._known) >= _MAX_ENTRIES:
            self._known.clear()
        self._known[key] = version, decision, dependencies
        return decision

    def forget(self) -> None:
        """Empty the cache, because a program's tags have changed."""
        self._known.clear()
