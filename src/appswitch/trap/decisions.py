"""Caches where each program's connect() to an address goes, until the service table changes in a relevant way."""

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
    """The cache. The C extension reads it too, but uses only current decisions to connect to a service (`Reach`)."""

    def __init__(self, table: Table, routes: Routes) -> None:
        self._table, self._routes = table, routes
        #: By program, destination and port. An entry starts with the table version at which it was last valid.
        self._known: Final[dict[tuple[int, bytes, int], tuple[int, Decision | Translate, Dependencies]]] = {}

    def decide(self, program: TrappedProgram, destination: bytes, port: int) -> Decision | Translate:
        """Return the decision for a connect, from the cache if possible.

        An entry outlives a table version if none of its `addresses` has changed since (`generation`). Unless `virtual`
        is None, the entry also depends on whether the destination still counts as a virtual IP.
        """
        version = self._table.version()
        key = (program.number, destination, port)
        if (cached := self._known.get(key)) is not None:
            valid_at_version, decision, (addresses, virtual) = cached
            if virtual is None or virtual == (destination in self._routes.virtual):
                if valid_at_version == version:
                    return decision
                if addresses is not None and max(map(self._table.generation, addresses)) <= valid_at_version:
                    self._known[key] = version, decision, cached[2]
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
