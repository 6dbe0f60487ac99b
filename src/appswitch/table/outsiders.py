"""Policy for clients that come by a published port, an engine's address or a gateway."""

from __future__ import annotations

from appswitch.model.address import unpack
from appswitch.model.flow import to_instance
from appswitch.model.party import outsider
from appswitch.model.service import Service
from appswitch.table import audit
from appswitch.table.flows import Recorder
from appswitch.table.store import Table


def allowed(
    table: Table, client: bytes, rows: list[Service], who_asks: str = "", flows: Recorder | None = None
) -> list[Service]:
    """The instances that a client of this address may reach. A denial by all is recorded, after `who_asks`."""
    access = table.policy.access()
    if access.policy is None or not rows:
        return rows
    party, first = outsider(client), rows[0]
    verdicts = [(row, access.verdict(party, access.party(row), row.port, row.proto)) for row in rows]
    for row, verdict in verdicts:
        audit.record(table, verdict, party, 0, row.name, (row.vip, row.port))
    found = [row for row, verdict in verdicts if verdict.allowed]
    if not found:
        if flows is not None:
            flows.add(to_instance(party.label, first).denied(who_asks + verdicts[0][1].rule))
        table.add_denial(
            client=party.label,
            program=0,
            tags=(),
            service=access.party(first).label,
            destination=unpack(first.vip),
            port=first.port,
            rule=who_asks + verdicts[0][1].rule,
        )
    return found
