"""The connection tracking table: remembers where the datagrams of each UDP conversation go, in both directions.

A flow is one conversation, and a hop one direction of it. One server must get a whole conversation, and its replies
must find their way back, as in a NAT (RFC 4787, RFC 7857). There is no idle timeout, because a server may send
something after hours. Instead the number of flows is limited. At the limit, those whose sockets are closed are evicted
first, then the least recently used. This module does no I/O.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from itertools import islice
from math import inf
from operator import attrgetter
from random import Random
from typing import Any, NamedTuple

from appswitch.relay.packets.packets import FourTuple

#: The limits on conversations that one owner has started, and on all of them. Each takes 0.9 to 1.4 KB.
MAX_FLOWS_PER_OWNER, MAX_FLOWS = 1024, 131072

EPHEMERAL_PORTS = range(32768, 61000)  # the default ip_local_port_range
_MAX_PORT_ATTEMPTS = 64

#: A sender of datagrams: a program's id, or a label for another host or for the outside.
Owner = Hashable
#: A datagram's addresses, followed by its source and destination ports in two bytes each (`FourTuple.key`).
Key = bytes


class FlowParties(NamedTuple):
    """The two sides of a flow, each a program, a container or a policy `Party`, and the server's port."""

    client: Any
    server: Any
    port: int


@dataclass(slots=True, eq=False)
class UdpFlow:
    """One conversation, started by `owner`. At `expires_at` it ends even if it is active."""

    owner: Owner
    last_seen: float
    expires_at: float
    keys: list[tuple[Owner, Key]] = field(default_factory=list)  # of its hops; the first is the initiator's
    peer: Any = None  # the other side, if it is on another host
    parties: FlowParties | None = None  # kept so that a later policy can be applied, if this host knows both
    at_engine_address: bool = False  # it goes to an address that a container engine assigned, not to a virtual IP
    within_vip: bool = False  # both sides have one address, so no ICMP error tells the relay of a closed port
    pin: bytes = b""  # the key under which its choice of a server is saved (`affinity.py`)
    saved_as: bytes = b""  # the key under which it is saved for the next relay process (`resumption.py`)
    checked_version: int = 0  # the service table's version when its route was last confirmed
    is_superseded: Callable[[], bool] | None = None  # whether the instance that its address names now has the port
    offload_countdown: int = 0  # datagrams until the kernel may take over (`offload/`); 0 means never


@dataclass(slots=True, eq=False)
class Hop:
    """One direction of a flow. Its datagrams go to `to` (opaque here), with the addresses of `rewrite`, if any."""

    flow: UdpFlow
    to: Any
    rewrite: FourTuple | None
    any_port: bool = False

    def has_lost_receiver(self) -> bool:
        """Return whether it leads to a program of this host within one virtual IP, whose socket is closed."""
        return self.flow.within_vip and self.rewrite is not None and not self.to.has_socket_for(*self.rewrite)


class FlowTable:
    """The table of all conversations.

    `on_hop_removed` receives the `to` of each removed hop, and `on_drop` each dropped flow. `last_seen` returns when
    the kernel last forwarded a datagram of an offloaded flow. `is_open` returns whether the socket that sent datagrams
    with a key still exists.
    """

    def __init__(
        self,
        on_hop_removed: Callable[[Any], None],
        *,
        max_per_owner: int = MAX_FLOWS_PER_OWNER,
        max_total: int = MAX_FLOWS,
        last_seen: Callable[[UdpFlow], float] = lambda _: 0.0,
        on_drop: Callable[[UdpFlow], None] = lambda _: None,
        is_open: Callable[[Owner, Key], bool] = lambda owner, key: True,
    ) -> None:
        self._on_hop_removed, self._max_per_owner, self._max_total = on_hop_removed, max_per_owner, max_total
        self._last_seen, self._on_drop, self._is_open = last_seen, on_drop, is_open
        self._hops: defaultdict[Owner, dict[Key, Hop]] = defaultdict(dict)
        #: The hops that match any source port, by their key without that port.
        self._any_port_hops: defaultdict[Owner, dict[Key, list[Hop]]] = defaultdict(dict)
        self._started_by: defaultdict[Owner, dict[UdpFlow, None]] = defaultdict(dict)
        self._count = 0
        #: While conversations are reopened after a restart: the source port that each one's receiver saw before.
        self.previous_ports: dict[tuple[Owner, Key], int] = {}

    def __len__(self) -> int:
        return self._count

    def all(self) -> list[UdpFlow]:
        return [flow for flows in self._started_by.values() for flow in flows]

    def hops(self, owner: Owner) -> dict[Key, Hop]:
        """Return the live table of one owner's hops. Do not modify it, or keep it after `remove_owner`."""
        return self._hops[owner]

    def flows_of(self, owner: Owner) -> set[UdpFlow]:
        """Return the flows in which the owner has a hop."""
        return {hop.flow for hop in self._hops[owner].values()}

    def preferred_port(self, program: int, key: Key, default: int) -> int:
        """Return the source port that the receiver of a new conversation should see: the same as before a restart."""
        return self.previous_ports.get((program, key)) or default

    def find(self, owner: Owner, key: Key, now: float) -> Hop | None:
        """Return the hop for a datagram and mark its flow as used. Return None if there is none, or it has expired."""
        if (hop := self._hops[owner].get(key)) is None:
            return None
        if hop.flow.expires_at <= now:
            self.drop(hop.flow)
            return None
        hop.flow.last_seen = now
        return hop

    def is_taken(self, owner: Owner, key: Key) -> bool:
        """Return whether a conversation has this key, other than one whose receiver is known to be closed."""
        hop = self._hops[owner].get(key)
        return hop is not None and not hop.has_lost_receiver()

    def find_any_port(self, owner: Owner, key: Key) -> Hop | None:
        """Return the newest `any_port` hop that matches but for the source port: TFTP servers reply from a new one."""
        hops = self._any_port_hops[owner].get(_without_source_port(key)) if owner in self._any_port_hops else None
        return hops[-1] if hops else None

    def create(self, owner: Owner, now: float, lifetime: float = inf, limit: int | None = None) -> UdpFlow:
        """Create a flow that lasts `lifetime` seconds, evicting others at a limit. `limit` replaces the owner's."""
        if len(self._started_by[owner]) >= (limit or self._max_per_owner):
            self._evict(owner, now)
        elif self._count >= self._max_total:
            self._evict(max(self._started_by, key=lambda each: len(self._started_by[each])), now)
        flow = UdpFlow(owner, now, now + lifetime)
        self._started_by[owner][flow] = None
        self._count += 1
        return flow

    def _evict(self, owner: Owner, now: float) -> None:
        """Evict an eighth of the owner's flows: expired and closed ones first, then the least recently used."""
        flows = self._started_by[owner]
        for flow in flows:
            if flow.offload_countdown == 1:  # as for every flow that the kernel forwards
                flow.last_seen = max(flow.last_seen, self._last_seen(flow))
        oldest_first = sorted(flows, key=attrgetter("last_seen"))
        closed = (flow for flow in oldest_first if flow.expires_at <= now or not self._is_open(*flow.keys[0]))
        # Checking a socket takes two system calls, so no more are checked than necessary.
        count = len(oldest_first) // 8 + 1
        for flow in list(dict.fromkeys([*islice(closed, count), *oldest_first]))[:count]:
            self.drop(flow)

    def add_hop(
        self, flow: UdpFlow, owner: Owner, key: Key, to: Any, rewrite: FourTuple | None = None, any_port: bool = False
    ) -> Hop:
        """Route the owner's datagrams with this key to `to`, as part of `flow`. Any flow that has the key is dropped.

        With `any_port`, the owner may also send them from other source ports (see `find_any_port`).
        """
        hops = self._hops[owner]
        if (old := hops.get(key)) is not None:
            self.drop(old.flow)
        hop = hops[key] = Hop(flow, to, rewrite, any_port)
        flow.keys.append((owner, key))
        if any_port:
            self._any_port_hops[owner].setdefault(_without_source_port(key), []).append(hop)
        return hop

    def drop(self, flow: UdpFlow) -> None:
        """Remove a flow and its hops. The conversation's next datagram starts a new flow."""
        flows = self._started_by[flow.owner]
        if flow in flows:
            del flows[flow]
            self._count -= 1
        if not flows:
            del self._started_by[flow.owner]
        self._on_drop(flow)
        for owner, key in flow.keys:
            if (hop := self._hops[owner].pop(key, None)) is not None:
                if hop.any_port:
                    self._remove_any_port_hop(owner, _without_source_port(key), hop)
                self._on_hop_removed(hop.to)
        flow.keys = []

    def _remove_any_port_hop(self, owner: Owner, key: Key, hop: Hop) -> None:
        by_key = self._any_port_hops.get(owner, {})
        listed = by_key.get(key, [])
        if hop in listed:
            listed.remove(hop)
            if not listed:
                del by_key[key]

    def remove_owner(self, owner: Owner) -> None:
        """Drop every flow in which this owner takes part."""
        for flow in self.flows_of(owner).union(self._started_by[owner]):
            self.drop(flow)
        for table in (self._hops, self._any_port_hops, self._started_by):
            table.pop(owner, None)

    def port_closed(self, owner: Owner, port: int) -> None:
        """Drop the flows that use a port that the owner has closed, so that their peers can be routed elsewhere."""
        packed_port = port.to_bytes(2, "big")
        for flow in {hop.flow for key, hop in self._hops[owner].items() if key[-4:-2] == packed_port}:
            self.drop(flow)


def _without_source_port(key: Key) -> Key:
    return key[:-4] + key[-2:]


def free_port(preferred: int, is_taken: Callable[[int], bool], random: Random) -> int:
    """Return the source port that a server sees: the client's own, or a random one if that is taken."""
    port = preferred
    for _ in range(_MAX_PORT_ATTEMPTS):
        if not is_taken(port):
            break
        port = random.choice(EPHEMERAL_PORTS)
    return port
