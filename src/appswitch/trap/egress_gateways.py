"""In which order a worker tries the egress gateways."""

from __future__ import annotations

import time

from appswitch.model.service import Place
from appswitch.table import gateways
from appswitch.table.store import Table

#: Seconds for which a gateway that failed is tried last.
_LAST = 10.0


class EgressGateways:
    def __init__(self, table: Table) -> None:
        self._table = table
        self._turn, self._as_of = 0, -1
        self._known: list[Place] = []
        self._failed: dict[Place, float] = {}

    def order(self) -> list[Place]:
        if self._as_of != (version := self._table.version()):
            found = gateways.gateways(self._table.records, "")
            self._as_of, self._known = version, [each.connections for each in found if each.connections]
        now = time.monotonic()
        self._failed = {place: until for place, until in self._failed.items() if until > now}
        self._turn += 1
        first = self._turn % (len(self._known) or 1)
        return sorted(self._known[first:] + self._known[:first], key=self._failed.__contains__)

    def failed(self, place: Place) -> None:
        self._failed[place] = time.monotonic() + _LAST
