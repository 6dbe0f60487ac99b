"""Finds the instances (listeners) that a client may reach at a virtual IP, and checks incoming connections.

A `row` is an instance's entry in the service table. A `Party` is a client or server as policy rules see it.
"""

from collections.abc import Sequence

from appswitch.model.address import OWN_LINK, is_any, is_loopback, is_v4, loopback_like, show
from appswitch.model.identity import Identity, link_local, vip_behind
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import Access
from appswitch.model.routing import balance
from appswitch.model.routing.results import Audited, Deny, Reach, Refuse
from appswitch.model.service import Service
from appswitch.model.states import OPEN
from appswitch.model.telemetry.flow import ONLY_ON_LOOPBACK, refusal_reason


def vip_and_destination(client: Identity, destination: bytes) -> tuple[bytes, bytes]:
    """Return the virtual IP to look up, and the destination that both sides see. Loopback means the client's own."""
    if is_any(destination):
        return client.vip, loopback_like(destination)
    if is_loopback(destination) or (destination == OWN_LINK and is_v4(client.vip)):
        return client.vip, destination
    return vip_behind(destination), destination


def source_address(client: Identity, destination: bytes) -> bytes:
    """Return the client's address on a connection to a virtual IP or to loopback."""
    # Linux uses the source 127.0.0.1 for all of 127/8.
    return loopback_like(destination) if is_loopback(destination) else client.source_for(destination)


def resolve(
    client: Identity, destination: bytes, port: int, rows: Sequence[Service], access: Access, *, is_own: bool = False
) -> Reach | Refuse | Deny:
    """Decide a connection to a virtual IP. `rows` are all its instances at that port.

    `is_own` means that the destination is another address of the client's own interfaces.
    """
    vip, visible = (client.vip, destination) if is_own else vip_and_destination(client, destination)
    is_own_vip = vip == client.vip
    instances = [
        row for row in rows if row.accepts(visible) and (is_own_vip or (row.state in OPEN and not row.own_only))
    ]
    if len(instances) > 1:
        instances = _most_specific(instances)
    if not instances:
        is_private = rows and not is_loopback(visible) and all(is_loopback(row.bound) for row in rows)
        return Refuse(ONLY_ON_LOOPBACK if is_private else refusal_reason(rows), service=rows[0].label if rows else None)
    # Programs of several groups may share a virtual IP, so policy applies within it too.
    party = access.party(client)
    verdicts = [access.verdict(party, access.party(row), port, row.proto) for row in instances]
    allowed = [row for row, verdict in zip(instances, verdicts, strict=True) if verdict.allowed]
    if not allowed:
        return Deny(verdicts[0].rule, instances[0].label or show(vip, port), verdicts[0].line)
    if not is_own_vip:  # a drained application can still connect to itself
        allowed = balance.usable(allowed)
    allowed_ids = set(map(id, allowed))
    verdicts = [verdict for row, verdict in zip(instances, verdicts, strict=True) if id(row) in allowed_ids]
    source = visible if is_own_vip and not is_loopback(visible) else source_address(client, visible)
    kind = Audited if any(verdict.audit for verdict in verdicts) else Reach
    return kind(allowed, visible, source, party, verdicts)


def _most_specific(rows: Sequence[Service]) -> list[Service]:
    """Keep each program's most specific listeners, as the kernel would. Programs do not outrank each other."""
    best: dict[tuple[str, int], int] = {}
    for row in rows:
        program = row.host, row.program
        best[program] = max(best.get(program, 0), row.specificity)
    return [row for row in rows if row.specificity == best[row.host, row.program]]


def may_deliver(
    row: Service, client: bytes, destination: bytes, port: int, party: Party | None = None, engine: bool = False
) -> bool:
    """Return whether a connection from another host may be delivered to `row`, given the addresses in its header.

    Loopback means that both sides have the same virtual IP. For an outside `party`, neither the client's address nor
    the address family is checked. With `engine`, the destination is a container's address from Docker or the like.
    """
    if party is not None and party.outside:
        is_rows_address = vip_behind(destination) == row.vip or destination == link_local(row.vip)
        return is_rows_address and port == row.port and not row.own_only
    loopback = is_loopback(destination)
    is_rows_address = loopback or engine or vip_behind(destination) == row.vip
    if port != row.port or not row.accepts(destination) or not is_rows_address:
        return False
    same_vip = is_loopback(client) if loopback else vip_behind(client) == row.vip
    return same_vip or not (row.own_only or loopback)
