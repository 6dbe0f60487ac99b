"""The replicated record by which a host announces that it takes no new connections. Released versions write none."""

from __future__ import annotations

from appswitch.model.states import DRAIN, HOST
from appswitch.table.records import Records
from appswitch.table.store import Table

KIND = "drained"


def announce(table: Table) -> None:
    """Write or delete this host's record to match whether it is drained. Raises OSError if the disk is full."""
    table.records.put(KIND, "", DRAIN in table.marks.of(HOST) or None)


def read(records: Records) -> set[str]:
    """Return the member names of the drained hosts, where "" is this host."""
    return {record.host for record in records.of_kind(KIND) if record.value is True}
