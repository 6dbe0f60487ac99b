"""Connections that an `audit` rule has allowed. They are listed among the denials."""

from __future__ import annotations

import time
from functools import lru_cache

from appswitch.model.address import unpack
from appswitch.model.party import Party
from appswitch.model.policy import Verdict
from appswitch.model.resolve import Audited
from appswitch.table.store import Table


def record(
    table: Table, verdict: Verdict, client: Party, program: int, service: str | None, to: tuple[bytes, int]
) -> None:
    """If the verdict asks for it; the same once a second at most. `program`: the client's on this host, or 0."""
    if verdict.audit:
        _once(int(time.monotonic()), table, client, program, service, to, verdict.rule)


def record_reach(table: Table, reach: Audited, program: int, port: int) -> None:
    for row, verdict in zip(reach.instances, reach.verdicts, strict=True):
        record(table, verdict, reach.client, program, row.name, (reach.destination, port))


@lru_cache(maxsize=1024)
def _once(
    second: int, table: Table, client: Party, program: int, service: str | None, to: tuple[bytes, int], rule: str
) -> None:
    table.add_denial(
        client=client.label,
        program=program,
        tags=client.tags,
        service=service or unpack(to[0]),
        destination=unpack(to[0]),
        port=to[1],
        rule=f"audit: allowed by {rule}",
    )
