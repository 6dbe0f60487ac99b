"""The record by which a host tells the others that it is drained as a whole. Released versions write none."""

from __future__ import annotations

from appswitch.model.states import DRAIN, HOST
from appswitch.table.records import Records
from appswitch.table.store import Table

KIND = "drained"


def announce(table: Table) -> None:
    """Make this host's record agree with its mark. Raises OSError."""
    table.records.put(KIND, "", DRAIN in table.marks.of(HOST) or None)


def read(records: Records) -> set[str]:
    """Member names; "" is this host."""
    return {record.host for record in records.of_kind(KIND) if record.value is True}
