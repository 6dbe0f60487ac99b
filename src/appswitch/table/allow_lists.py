"""Reads a program's allow list from its record in the service table, as it may be too long for a message."""

from __future__ import annotations

from functools import lru_cache

from appswitch.model.allow_list import NONE, AllowList
from appswitch.model.routing.granting import Restriction
from appswitch.table.store import Table

#: Programs that start with the same list, as a build's steps do, share one matcher.
_parse = lru_cache(maxsize=4)(AllowList)


def read(table: Table, program: int) -> Restriction:
    """Return the list of a program that has one. It allows nothing if the program's record is gone."""
    options = (table.program(program) or {}).get("options", {})
    return Restriction(_parse(options.get("egress_allow", NONE)), options.get("egress_audit", False))


def exists(table: Table, program: int) -> bool:
    return "egress_allow" in (table.program(program) or {}).get("options", {})
