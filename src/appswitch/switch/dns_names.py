"""Adapts the service table to the name lookups that the DNS resolver needs (`dns.answers`)."""

from __future__ import annotations

from appswitch.model.address import pack, unpack
from appswitch.model.identity import vip_behind
from appswitch.model.states import OPEN
from appswitch.table.store import Table


class TableDirectory:
    def __init__(self, table: Table) -> None:
        self._table = table

    def addresses(self, name: str) -> list[str] | None:
        vip = self._table.vip_of(name)
        return None if vip is None else [unpack(vip)]

    def names(self, address: str) -> list[str]:
        try:
            return self._table.names_of(vip_behind(pack(address))) or []
        except ValueError:
            return []

    def serves(self, name: str, protocol: int, port: int) -> bool:
        """Return whether a name has an instance that accepts other programs' connections at this port."""
        vip = self._table.vip_of(name)
        if vip is None:
            return False
        rows, _ = self._table.lookup(vip, port, protocol)
        return any(row.state in OPEN and not row.own_only for row in rows)
