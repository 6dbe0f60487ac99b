"""The connection tracking table: remembers where the datagrams of each UDP conversation go, in both directions. Pure.

One instance must serve a whole conversation, and its replies must find their way back, as in a NAT (RFC 4787, RFC
7857). There is no idle timeout, because a server may send something after hours. Instead the number of conversations is
limited. At the limit, those whose sockets are closed are evicted first, then the least recently used.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable
from itertools import islice
from math import inf
from random import Random
from typing import Any, NamedTuple

#: The limits on conversations that one owner has started, and on all of them. Each takes 0.9 to 1.4 KB.
MAX_FLOWS_PER_OWNER, MAX_FLOWS = 1024, 131072

_EPHEMERAL_PORTS = 32768, 60999  # ip_local_port_range
_MAX_PORT_ATTEMPTS = 64

Owner = Hashable
Key = bytes
"""A datagram's source and destination addresses and ports, as in its headers (see `packets.key`)."""


class Rewrite(NamedTuple):
    """The packed addresses and ports to which a datagram is rewritten."""

    source: bytes
    source_port: int
    destination: bytes
    port: int


class UdpFlow:
    """One conversation, started by `owner`. At `expires_at` it ends even if it is active.

    `keys` has the (owner, key) of each hop, the first datagram's first. `peer` is the caller's data on the other side.
    `offload_countdown` counts the datagrams until the kernel may take over (`offload/`); 0 means never. `allowed` is
    the (client, server, port) that policy allowed, for later rechecks. `pin` is the key of its saved instance
    (`affinity.py`), and `checked_version` the service table's version when its route was last confirmed. `routed` means
    that it goes to an address that a container engine assigned.
    """

    __slots__ = (
        "allowed",
        "checked_version",
        "expires_at",
        "keys",
        "last_seen",
        "offload_countdown",
        "owner",
        "peer",
        "pin",
        "routed",
    )

    def __init__(self, owner: Owner, last_seen: float, expires_at: float) -> None:
        self.owner, self.last_seen, self.expires_at = owner, last_seen, expires_at
        self.keys: list[tuple[Owner, Key]] = []
        self.peer: Any = None
        self.offload_countdown = self.checked_version = 0
        self.pin, self.routed = b"", False
        self.allowed: tuple[Any, Any, int] | None = None


class Hop:
    """One direction of a flow: matching datagrams go to `to` (opaque here), rewritten by `change` if there is one."""

    __slots__ = ("change", "flow", "to")

    def __init__(self, flow: UdpFlow, to: Any, change: Rewrite | None) -> None:
        self.flow, self.to, self.change = flow, to, change


class FlowTable:
    """The table of all conversations. An owner is a program's id, or a label for other senders.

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
        #: The hops that carry replies, by their key without its source port.
        self._reply_hops: defaultdict[Owner, dict[Key, list[Hop]]] = defaultdict(dict)
        self._started_by: defaultdict[Owner, dict[UdpFlow, None]] = defaultdict(dict)
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def all(self) -> list[UdpFlow]:
        return [flow for flows in self._started_by.values() for flow in flows]

    def hops(self, owner: Owner) -> dict[Key, Hop]:
        """Return the live table of one owner's hops. Do not modify it, or keep it after `remove_owner`."""
        return self._hops[owner]

    def find(self, owner: Owner, key: Key, now: float) -> Hop | None:
        """Return the hop for a datagram and mark its flow as used. Return None if there is none, or it has expired."""
        hop = self._hops[owner].get(key)
        if hop is None:
            return None
        if hop.flow.expires_at <= now:
            self.drop(hop.flow)
            return None
        hop.flow.last_seen = now
        return hop

    def find_any_port(self, owner: Owner, key: Key) -> Hop | None:
        """Return the newest reply hop that matches all but the source port: a TFTP server replies from a new one."""
        hops = self._reply_hops[owner].get(_without_source_port(key)) if owner in self._reply_hops else None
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
            if flow.offload_countdown:
                flow.last_seen = max(flow.last_seen, self._last_seen(flow))
        oldest_first = sorted(flows, key=lambda flow: flow.last_seen)
        closed = (flow for flow in oldest_first if flow.expires_at <= now or not self._is_open(*flow.keys[0]))
        # Checking a socket takes about 10 µs, so no more are checked than necessary.
        first = list(islice(closed, len(oldest_first) // 8 + 1))
        for flow in list(dict.fromkeys([*first, *oldest_first]))[: len(oldest_first) // 8 + 1]:
            self.drop(flow)

    def add_hop(
        self, flow: UdpFlow, owner: Owner, key: Key, to: Any, change: Rewrite | None = None, *, is_reply: bool = False
    ) -> Hop:
        """Route the owner's datagrams with this key to `to`, as part of `flow`. Any flow that has the key is dropped.

        If `is_reply` is true, the datagrams may also come from other source ports (see `find_any_port`).
        """
        hops = self._hops[owner]
        old = hops.get(key)
        if old is not None:
            self.drop(old.flow)
        hop = hops[key] = Hop(flow, to, change)
        flow.keys.append((owner, key))
        if is_reply:
            self._reply_hops[owner].setdefault(_without_source_port(key), []).append(hop)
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
            hop = self._hops[owner].pop(key, None)
            if hop is not None:
                self._remove_reply_hop(owner, _without_source_port(key), hop)
                self._on_hop_removed(hop.to)
        flow.keys = []

    def _remove_reply_hop(self, owner: Owner, key: Key, hop: Hop) -> None:
        reply_hops = self._reply_hops.get(owner, {})
        listed = reply_hops.get(key, [])
        if hop in listed:
            listed.remove(hop)
            if not listed:
                del reply_hops[key]

    def remove_owner(self, owner: Owner) -> None:
        """Drop every flow in which this owner takes part."""
        for flow in {hop.flow for hop in self._hops[owner].values()} | set(self._started_by[owner]):
            self.drop(flow)
        for table in (self._hops, self._reply_hops, self._started_by):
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
        port = random.randint(*_EPHEMERAL_PORTS)
    return port
