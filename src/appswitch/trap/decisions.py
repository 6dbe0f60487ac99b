"""Where connects go: the model's decisions, remembered until the table changes."""

from __future__ import annotations

from typing import Final

from appswitch.model.routing.resolve import Decision
from appswitch.table import routes
from appswitch.table.store import Table
from appswitch.trap.program import TrappedProgram

_KEPT = 10_000


class Decisions:
    """Those of one worker."""

    def __init__(self, table: Table) -> None:
        self._table = table
        #: By program, destination and port; with the number of the table's write as of which each holds, and
        #: the addresses whose changes may end it.
        self._known: Final[dict[tuple[int, bytes, int], tuple[int, Decision, tuple[bytes, ...]]]] = {}

    def decide(self, program: TrappedProgram, destination: bytes, port: int) -> Decision:
        """resolve → policy from the table; remembered until something of that virtual IP changes."""
        version = self._table.version()
        key = (program.number, destination, port)
        known = self._known.get(key)
        if known is not None and known[0] == version:
            return known[1]
        if known is not None and max(map(self._table.generation, known[2])) <= known[0]:
            _, decision, addresses = known
        else:
            container = None if program.engine is None else program.engine.container
            decision, addresses = routes.decide(self._table, program.identity, container, destination, port)
            if len(self._known) >= _KEPT:
                self._known.clear()
        self._known[key] = version, decision, addresses
        return decision

    def forget(self) -> None:
        """A program has other tags now."""
        self._known.clear()
