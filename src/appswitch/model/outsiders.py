"""Policy for clients that come by a published port, an engine's address or a gateway. Pure."""

from __future__ import annotations

from appswitch.model.access import Access
from appswitch.model.party import outsider
from appswitch.model.policy import Verdict
from appswitch.model.service import Service


def verdict(access: Access, client: bytes, row: Service) -> Verdict:
    return access.verdict(outsider(client), access.party(row), row.port, row.proto)


def allowed(access: Access, client: bytes, rows: list[Service]) -> list[Service]:
    """The instances that a client of this address may reach."""
    return rows if access.policy is None else [row for row in rows if verdict(access, client, row).allowed]
