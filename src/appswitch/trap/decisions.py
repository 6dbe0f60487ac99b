"""Where connects go: the model's decisions, remembered until the table changes."""

from __future__ import annotations

from typing import Final

from appswitch.model.resolve import Decision, resolve, where
from appswitch.table.store import Table
from appswitch.trap.program import Program

_KEPT = 10_000


class Decisions:
    """Those of one worker."""

    def __init__(self, table: Table) -> None:
        self._table = table
        #: By program, destination and port; with the number of the table's write as of which each holds.
        self._known: Final[dict[tuple[int, bytes, int], tuple[int, Decision]]] = {}

    def decide(self, program: Program, destination: bytes, port: int) -> Decision:
        """resolve → policy from the table; remembered until something of that virtual IP changes."""
        version = self._table.version()
        key = (program.number, destination, port)
        known = self._known.get(key)
        if known is not None and known[0] == version:
            return known[1]
        vip, _ = where(program.identity, destination)
        if known is not None and self._table.generation(vip) <= known[0]:
            decision = known[1]
        else:
            rows, claimed = self._table.lookup(vip, port, client=program.identity)
            access = self._table.policy.access()
            decision = resolve(program.identity, destination, port, rows, known=claimed, access=access)
            if len(self._known) >= _KEPT:
                self._known.clear()
        self._known[key] = version, decision
        return decision

    def forget(self) -> None:
        """A program has other tags now."""
        self._known.clear()
