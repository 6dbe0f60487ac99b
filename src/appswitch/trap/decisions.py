"""Where connects go: the model's decisions, remembered until the table changes, and whose turn it is."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from random import Random
from typing import Final

from appswitch.model import balance
from appswitch.model.resolve import Decision, resolve, where
from appswitch.model.service import Service
from appswitch.table.store import Table
from appswitch.trap.program import Program

_KEPT = 10_000


class Decisions:
    """Those of one worker."""

    def __init__(self, table: Table) -> None:
        self._table = table
        #: By program, destination and port; with the number of the table's write as of which each holds.
        self._known: Final[dict[tuple[int, bytes, int], tuple[int, Decision]]] = {}
        self._turns: dict[tuple[bytes, int], int] = {}
        self._random = Random()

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

    def order(self, instances: Sequence[Service], silent: Collection[str] = ()) -> Sequence[Service]:
        """In which the next connection tries a service's instances (model.balance); `count` it when it does."""
        turn = self._turns.get((instances[0].vip, instances[0].port), 0)
        return balance.order(instances, turn, self._random, silent)

    def count(self, instances: Sequence[Service]) -> None:
        """It is the next one's turn."""
        if len(instances) > 1:
            service = instances[0].vip, instances[0].port
            self._turns[service] = self._turns.get(service, 0) + 1
