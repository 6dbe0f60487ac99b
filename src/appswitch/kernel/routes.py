"""Turns the model's decisions into the entries of a program's map of routes. Pure.

Whatever the kernel cannot decide alone is routed to the worker.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import product
from random import Random

from appswitch.kernel import layout
from appswitch.kernel.layout import MAX_BACKENDS, MAX_RANGES, REFUSE, TO_OUTSIDE, TO_WORKER
from appswitch.model.address import ANY, LOOPBACK4, LOOPBACK6, MAPPED, is_any, is_loopback, is_v4, pack
from appswitch.model.identity import ULA, Identity
from appswitch.model.policy.party import outsider
from appswitch.model.policy.rules import ALLOW, DENY
from appswitch.model.policy.verdict import Access
from appswitch.model.routing import balance
from appswitch.model.routing.decision import Decision, Deny, Reach, Refuse
from appswitch.model.service import TCP, Service

Span = tuple[bytes, bytes]
Routes = dict[bytes, bytes]
#: The id of an instance's gate, if the kernel can connect to it directly.
Direct = Callable[[Service], int | None]

#: Stands for the addresses of 127/8 that no listener is bound to.
OTHER_LOOPBACK = pack("127.0.0.0")
_ALL_ADDRESSES, _ALL_PORTS = (ANY, b"\xff" * 16), (0, 65535)
_LOOPBACKS = ((OTHER_LOOPBACK, pack("127.255.255.255")), (LOOPBACK6, LOOPBACK6))
_STAND_INS = (ULA + bytes(4), ULA + b"\xff" * 4)
_LINK_LOCAL6 = (pack("fe80::"), b"\xfe\xbf" + b"\xff" * 14)
#: If the host's own routes cut the virtual range into more pieces, the worker tells them apart.
_MAX_PIECES = 64
_WORKER, _REFUSED = layout.plain_route(TO_WORKER), layout.plain_route(REFUSE, errno.ECONNREFUSED)


def key(address: bytes, port: int = 0) -> bytes:
    return layout.ROUTE_KEY.pack(address, port, False)


def of_address(
    client: Identity,
    vip: bytes,
    rows: Sequence[Service],
    decide: Callable[[bytes, int], Decision],
    direct: Direct,
    *,
    claimed: bool,
    is_remote: bool,
) -> Routes:
    """The routes to one virtual IP. `rows`: its TCP instances. `claimed`: a program has the address.

    `is_remote`: none on this host does.
    """
    forms = [vip, ULA + vip[len(MAPPED) :]] if is_v4(vip) else [vip]
    other_ports = layout.plain_route(layout.REFUSE_UNLESS_NEW) if is_remote else _REFUSED
    found = {key(form): other_ports for form in forms if claimed}
    for port in {row.port for row in rows}:
        loopbacks: set[bytes] = set()
        if vip == client.vip:
            bound = (row.bound for row in rows if row.port == port and is_loopback(row.bound))
            loopbacks = {LOOPBACK4, LOOPBACK6, OTHER_LOOPBACK, *bound}
        for address in (*forms, *loopbacks):
            found[key(address, port)] = _route(client, decide(address, port), direct)
    return found


def of_engine_address(address: bytes) -> Routes:
    """A container's address in its engine's network."""
    return {key(address): _WORKER}


def _route(client: Identity, decision: Decision, direct: Direct) -> bytes:
    if isinstance(decision, Deny | Refuse):
        return layout.plain_route(REFUSE, decision.error)
    if not isinstance(decision, Reach) or (method := balance.method(decision.instances)) == balance.LEAST_CONNECTIONS:
        return _WORKER
    rows = balance.preferred(decision.instances) or list(decision.instances)
    if method == balance.HASH:
        rows = list(balance.order(rows, 0, Random(), client=client.vip) or rows)[:1]
    elif len(rows) > MAX_BACKENDS:
        rows = balance.nearest(rows, client.vip)[:MAX_BACKENDS]
    ids = [direct(row) or 0 for row in rows]
    if not all(ids) or (any(row.remote for row in rows) and not _fits_option(client, decision.destination)):
        return _WORKER
    bounds, step = balance.shares(tuple(row.weight or 1 for row in rows))
    has_others = len(decision.instances) > len(rows)
    return layout.balanced_route(ids, bounds, step, random=method == balance.RANDOM, has_others=has_others)


def _fits_option(client: Identity, destination: bytes) -> bool:
    """The TCP option has room for an IPv4 client, and one bit for loopback."""
    assert not is_any(destination)
    return is_v4(client.vip) and (destination in (LOOPBACK4, LOOPBACK6) or not is_loopback(destination))


def of_other_addresses(
    client: Identity, access: Access, virtual: Sequence[Span], routed: Iterable[Span], *, egress: str
) -> Routes:
    """Ranges, of which the first that matches decides, compiled to agree with `model.routing.route`.

    `virtual`: the addresses that only switches give out, first their range. `routed`: the host's own networks.
    """
    ranges = list(_ranges(client, access, virtual, routed, egress))
    if len(ranges) > MAX_RANGES:
        ranges[MAX_RANGES - 1 :] = [layout.range_route(_ALL_ADDRESSES, _ALL_PORTS, TO_WORKER)]
    return {layout.ROUTE_KEY.pack(ANY, index, True): route for index, route in enumerate(ranges)}


def _ranges(
    client: Identity, access: Access, virtual: Sequence[Span], routed: Iterable[Span], egress: str
) -> Iterator[bytes]:
    allowed = (TO_OUTSIDE, 0) if egress == "allow" else (TO_WORKER, 0)
    denied, unreachable = (REFUSE, errno.EACCES), (REFUSE, errno.EHOSTUNREACH)
    for span in _LOOPBACKS:
        yield layout.range_route(span, _ALL_PORTS, REFUSE, errno.ECONNREFUSED)
    if egress == "deny":
        yield layout.range_route(_ALL_ADDRESSES, _ALL_PORTS, *denied)
        return
    pieces = without(virtual[0], routed)
    if len(pieces) > _MAX_PIECES:
        pieces = []
        yield layout.range_route(virtual[0], _ALL_PORTS, TO_WORKER)
    for span in (*pieces, *virtual[1:], _STAND_INS):
        yield layout.range_route(span, _ALL_PORTS, *unreachable)
    # The program's interface numbers are not the host's.
    yield layout.range_route(_LINK_LOCAL6, _ALL_PORTS, REFUSE, errno.ENETUNREACH)
    party, policy = access.party(client), access.policy
    if policy is not None and policy.owners.refusal(party):
        yield layout.range_route(_ALL_ADDRESSES, _ALL_PORTS, *denied)
        return
    for rule in policy.rules if policy else ():
        for addresses, ports in product(rule.server.networks or [_ALL_ADDRESSES], rule.ports or [_ALL_PORTS]):
            if rule.matches(party, outsider(addresses[0]), ports[0], TCP):
                yield layout.range_route(addresses, ports, *(denied if rule.action == DENY else allowed))
    by_default = policy is None or policy.default in (ALLOW, "group")  # groups do not apply to the outside
    yield layout.range_route(_ALL_ADDRESSES, _ALL_PORTS, *(allowed if by_default else denied))


def without(span: Span, holes: Iterable[Span]) -> list[Span]:
    """The parts of `span` that are in none of `holes`."""
    start, last = map(int.from_bytes, span)
    found = []
    for low, high in sorted((int.from_bytes(first), int.from_bytes(end)) for first, end in holes):
        if start < low <= last:
            found.append((start, low - 1))
        if low <= last:
            start = max(start, high + 1)
    if start <= last:
        found.append((start, last))
    return [(first.to_bytes(16), end.to_bytes(16)) for first, end in found]
