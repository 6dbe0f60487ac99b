"""Finds the instances that a client may reach at a virtual IP, and checks connections that arrive for one."""

from __future__ import annotations

from collections.abc import Sequence

from appswitch.model.address import OWN_LINK, is_any, is_loopback, is_v4, loopback_like, show
from appswitch.model.flow import refusal_reason
from appswitch.model.identity import Identity, link_local, vip_behind
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import Access
from appswitch.model.routing import balance
from appswitch.model.routing.results import Audited, Deny, Reach, Refuse
from appswitch.model.service import Service
from appswitch.model.states import OPEN


def where(client: Identity, destination: bytes) -> tuple[bytes, bytes]:
    """(virtual IP to look under, address as the peer sees it): one's own virtual IP is also meant by loopback, 0.0.0.0
    and the device's own link-local address.
    """
    if is_any(destination):
        return client.vip, loopback_like(destination)
    if is_loopback(destination) or (destination == OWN_LINK and is_v4(client.vip)):
        return client.vip, destination
    return vip_behind(destination), destination


def resolve(
    client: Identity, destination: bytes, port: int, rows: Sequence[Service], access: Access
) -> Reach | Refuse | Deny:
    """Decide a connection to a virtual IP. `rows` are all instances at that port of the IP that `where` returns."""
    vip, shown = where(client, destination)
    own = vip == client.vip
    instances = [row for row in rows if row.takes(shown) and (own or (row.state in OPEN and not row.own_only))]
    if len(instances) > 1:
        instances = _nearest(instances)
    if not instances:
        return Refuse(refusal_reason(rows), service=rows[0].label if rows else None)
    # One virtual IP may have programs of several groups: the rule holds inside it too.
    party = access.party(client)
    verdicts = [access.verdict(party, access.party(row), port, row.proto) for row in instances]
    allowed = [row for row, verdict in zip(instances, verdicts, strict=True) if verdict.allowed]
    if not allowed:
        return Deny(verdicts[0].rule, instances[0].label or show(vip, port), verdicts[0].line)
    if not own:  # what a drained application says to itself goes on
        allowed = balance.usable(allowed)
    allowed_ids = set(map(id, allowed))
    verdicts = [verdict for row, verdict in zip(instances, verdicts, strict=True) if id(row) in allowed_ids]
    source = shown if own else client.source_for(shown)
    if is_loopback(shown):
        source = loopback_like(shown)  # 127.0.0.1 for all of 127/8, as the kernel has it
    kind = Audited if any(verdict.audit for verdict in verdicts) else Reach
    return kind(allowed, shown, source, party, verdicts)


def _nearest(rows: Sequence[Service]) -> list[Service]:
    """Of each program the listeners that the kernel would choose from; programs share a virtual IP as equals."""
    best: dict[tuple[str, int], int] = {}
    for row in rows:
        program = row.host, row.program
        best[program] = max(best.get(program, 0), row.nearness)
    return [row for row in rows if row.nearness == best[row.host, row.program]]


def arrives(
    row: Service, client: bytes, destination: bytes, port: int, party: Party | None = None, engine: bool = False
) -> bool:
    """Can a connection of another host be for this row, by the virtual addresses that its caller's host gives?

    A loopback address stands for the virtual IP that both sides have. The address of a `party` from outside stands
    for nobody; as at a published port, its family need not be the listener's. `engine`: the destination is an
    address that its engine has given the row's container.
    """
    if party is not None and party.outside:
        its = vip_behind(destination) == row.vip or destination == link_local(row.vip)
        return its and port == row.port and not row.own_only
    loopback = is_loopback(destination)
    if port != row.port or not row.takes(destination) or not (loopback or engine or vip_behind(destination) == row.vip):
        return False
    own = is_loopback(client) if loopback else vip_behind(client) == row.vip
    return own or not (row.own_only or loopback)
