"""Turns routing decisions into entries of a program's BPF route map, from which the kernel answers its connect().

What the kernel cannot decide goes to a *worker* process. A `Reach` is the decision to connect to a service's instances.
"""

import errno
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import product
from random import Random

from appswitch.features.kernel import layout
from appswitch.features.kernel.layout import MAX_BACKENDS, MAX_RANGES, REFUSE, TO_OUTSIDE, TO_WORKER
from appswitch.model.address import ANY, LOOPBACK4, LOOPBACK6, MAPPED, OWN_LINK, is_any, is_loopback, is_v4, pack
from appswitch.model.identity import ULA, Identity
from appswitch.model.policy.party import outsider
from appswitch.model.policy.rules import ALLOW, DENY, EVERYBODY
from appswitch.model.policy.verdict import Access
from appswitch.model.routing import balance
from appswitch.model.routing.cluster_ip import found_service
from appswitch.model.routing.egress import Span
from appswitch.model.routing.results import Decision, Deny, Reach, Refuse
from appswitch.model.service import TCP, Service

RouteEntries = dict[bytes, bytes]
#: Returns the id of an instance's gate (its BPF admission filter), or None if the kernel cannot connect to it directly.
GateLookup = Callable[[Service], int | None]

#: The key for all addresses of 127/8 to which no listener is bound.
OTHER_LOOPBACK = pack("127.0.0.0")
_ALL_ADDRESSES, _ALL_PORTS = (ANY, b"\xff" * 16), (0, 65535)
_LOOPBACKS = ((OTHER_LOOPBACK, pack("127.255.255.255")), (LOOPBACK6, LOOPBACK6))
_IPV6_ALIASES = (ULA + bytes(4), ULA + b"\xff" * 4)  # those of the IPv4 virtual IPs
_LINK_LOCAL6 = (pack("fe80::"), b"\xfe\xbf" + b"\xff" * 14)
#: If routes and named addresses split the virtual range into more pieces than this, a worker decides for all of it.
_MAX_PIECES = 64
_WORKER, _REFUSED = layout.plain_route(TO_WORKER), layout.plain_route(REFUSE, errno.ECONNREFUSED)


def key(address: bytes, port: int = 0) -> bytes:
    """Return the map's key for an exact address and port. Port 0 matches every port without its own entry."""
    return layout.ROUTE_KEY.pack(address, port, False)


def for_virtual_ip(
    client: Identity,
    vip: bytes,
    rows: Sequence[Service],
    decide: Callable[[bytes, int], Decision],
    gate_id: GateLookup,
    *,
    claimed: bool,
    is_remote: bool,
    is_faulted: Callable[[bytes, int], bool] = lambda address, port: False,
) -> RouteEntries:
    """Return the routes to the listeners (`rows`) of a virtual IP.

    `claimed` means that a program has the IP, and `is_remote` that one on another host does. Connects that an
    injected fault may apply to (`is_faulted`) go to a worker, unless they are denied.
    """
    forms = [vip, ULA + vip[len(MAPPED) :]] if is_v4(vip) else [vip]  # an IPv4 virtual IP also has an IPv6 alias
    other_ports = layout.plain_route(layout.REFUSE_UNLESS_NEW) if is_remote else _REFUSED
    entries = {key(form): other_ports for form in forms if claimed}
    if vip == client.vip and is_v4(vip):
        forms.append(OWN_LINK)
        entries[key(OWN_LINK)] = _REFUSED
    if vip == client.vip and is_remote:
        entries |= {key(address): other_ports for address in (OTHER_LOOPBACK, LOOPBACK6)}
    for port in {row.port for row in rows}:
        loopbacks: set[bytes] = set()
        if vip == client.vip:
            bound = (row.bound for row in rows if row.port == port and is_loopback(row.bound))
            loopbacks = {LOOPBACK4, LOOPBACK6, OTHER_LOOPBACK, *bound}
        for address in (*forms, *loopbacks):
            decision = decide(address, port)
            needs_worker = not isinstance(decision, Deny) and is_faulted(address, port)
            entries[key(address, port)] = _WORKER if needs_worker else _route(client, decision, gate_id)
    return entries


def for_instance_address(address: bytes) -> RouteEntries:
    """Return the routes for the address of one program. Those are many and rarely used, so a worker handles them."""
    return {key(address): _WORKER, key(ULA + address[len(MAPPED) :]): _WORKER}


def for_host_ports(
    client: Identity,
    endpoints: Iterable[tuple[bytes, int]],
    decide: Callable[[bytes, int], Decision],
    gate_id: GateLookup,
    is_faulted: Callable[[bytes, int], bool] = lambda address, port: False,
) -> RouteEntries:
    """Return the routes for those of other hosts' real addresses and ports that lead to the client's application."""
    decisions = {endpoint: decide(*endpoint) for endpoint in endpoints}
    return {
        key(*endpoint): _WORKER if is_faulted(*endpoint) else _route(client, decision, gate_id)
        for endpoint, decision in decisions.items()
        if found_service(decision)
    }


def for_engine_address(address: bytes) -> RouteEntries:
    """Return the route for a container's address on its engine's network, which a worker handles."""
    return {key(address): _WORKER}


def for_reserved_address(address: bytes) -> RouteEntries:
    """Return the route for an address that stays reserved for a host of a secure cluster."""
    return {key(address): layout.plain_route(REFUSE, errno.EHOSTUNREACH)}


def for_held_address(address: bytes) -> RouteEntries:
    """Return the routes for the address of a program that has ended."""
    forms = [address, ULA + address[len(MAPPED) :]] if is_v4(address) else [address]
    return {key(form): _REFUSED for form in forms}


def _route(client: Identity, decision: Decision, gate_id: GateLookup) -> bytes:
    if isinstance(decision, Deny | Refuse):
        return layout.plain_route(REFUSE, decision.error)
    if not isinstance(decision, Reach) or (method := balance.method(decision.instances)) == balance.LEAST_CONNECTIONS:
        return _WORKER
    rows = balance.preferred(decision.instances) or list(decision.instances)
    if method == balance.HASH:
        rows = list(balance.order(rows, 0, Random(), client=client.vip) or rows)[:1]
    elif len(rows) > MAX_BACKENDS:
        rows = balance.order_by_hash(rows, client.vip)[:MAX_BACKENDS]
    ids = [gate_id(row) or 0 for row in rows]
    if not all(ids) or (any(row.remote for row in rows) and not _fits_option(client, decision.destination)):
        return _WORKER
    bounds, step = balance.shares(tuple(row.weight or 1 for row in rows))
    has_others = len(decision.instances) > len(rows)
    return layout.balanced_route(ids, bounds, step, random=method == balance.RANDOM, has_others=has_others)


def _fits_option(client: Identity, destination: bytes) -> bool:
    """Return whether the TCP option can describe this connection. It holds an IPv4 client and one loopback bit."""
    assert not is_any(destination)
    is_local = is_loopback(destination) or destination == OWN_LINK
    return is_v4(client.vip) and (destination in (LOOPBACK4, LOOPBACK6) or not is_local)


def for_other_addresses(
    client: Identity,
    access: Access,
    virtual: Sequence[Span],
    routed: Iterable[Span],
    *,
    egress: str,
    named: Sequence[Span] = (),
    is_faulted: bool = False,
) -> RouteEntries:
    """Return ordered ranges for all remaining addresses; the first match decides, as `model.routing.route` would.

    `virtual` has the addresses that only switches assign, the virtual range first. `routed` has the host's networks.
    `named` has virtual addresses that may be real servers'. Only a worker knows whether they are for this client.
    With `is_faulted`, an injected fault may apply to an outside address, so a worker makes all such connections.
    """
    allowed = (TO_OUTSIDE, 0) if egress == "allow" and not is_faulted else (TO_WORKER, 0)
    ranges = list(_ranges(client, access, virtual, routed, named, egress, allowed))
    if len(ranges) > MAX_RANGES:
        ranges[MAX_RANGES - 1 :] = [layout.range_route(_ALL_ADDRESSES, _ALL_PORTS, TO_WORKER)]
    return {layout.ROUTE_KEY.pack(ANY, index, True): route for index, route in enumerate(ranges)}


def _ranges(
    client: Identity,
    access: Access,
    virtual: Sequence[Span],
    routed: Iterable[Span],
    named: Sequence[Span],
    egress: str,
    allowed: tuple[int, int],
) -> Iterator[bytes]:
    denied, unreachable = (REFUSE, errno.EACCES), (REFUSE, errno.EHOSTUNREACH)
    for span in _LOOPBACKS:
        yield layout.range_route(span, _ALL_PORTS, REFUSE, errno.ECONNREFUSED)
    if egress == "deny":
        yield layout.range_route(_ALL_ADDRESSES, _ALL_PORTS, *denied)
        return
    pieces = without(virtual[0], routed)
    for_worker = list(_overlaps(named, [*pieces, *virtual[1:]]))
    if len(pieces) + len(for_worker) > _MAX_PIECES:
        pieces, for_worker = [], [virtual[0], *_overlaps(named, virtual[1:])]
    for span in for_worker:
        yield layout.range_route(span, _ALL_PORTS, TO_WORKER)
    for span in (*pieces, *virtual[1:], _IPV6_ALIASES):
        yield layout.range_route(span, _ALL_PORTS, *unreachable)
    # The program's interface indexes differ from the host's.
    yield layout.range_route(_LINK_LOCAL6, _ALL_PORTS, REFUSE, errno.ENETUNREACH)
    party, policy = access.party(client), access.policy
    if policy is not None and policy.owners.refusal(party):
        yield layout.range_route(_ALL_ADDRESSES, _ALL_PORTS, *denied)
        return
    for rule in policy.rules if policy else ():
        for addresses, ports in product(rule.server.networks or [_ALL_ADDRESSES], rule.ports or [_ALL_PORTS]):
            if rule.server.domains:  # only the worker knows which names the program has resolved
                if rule._replace(server=EVERYBODY).matches(party, party, ports[0], TCP):
                    yield layout.range_route(addresses, ports, TO_WORKER)
            elif rule.matches(party, outsider(addresses[0]), ports[0], TCP):
                yield layout.range_route(addresses, ports, *(denied if rule.action == DENY else allowed))
    by_default = policy is None or policy.default in (ALLOW, "group")  # groups do not apply to the outside
    yield layout.range_route(_ALL_ADDRESSES, _ALL_PORTS, *(allowed if by_default else denied))


def _overlaps(spans: Sequence[Span], others: Sequence[Span]) -> Iterator[Span]:
    for (first, last), (low, high) in product(spans, others):
        if first <= high and low <= last:
            yield max(first, low), min(last, high)


def without(span: Span, holes: Iterable[Span]) -> list[Span]:
    """Return the parts of `span` that are in none of `holes`."""
    start, last = map(int.from_bytes, span)
    parts = []
    for low, high in sorted((int.from_bytes(first), int.from_bytes(end)) for first, end in holes):
        if start < low <= last:
            parts.append((start, low - 1))
        if low <= last:
            start = max(start, high + 1)
    if start <= last:
        parts.append((start, last))
    return [(first.to_bytes(16), end.to_bytes(16)) for first, end in parts]
