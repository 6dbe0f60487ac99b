"""The connection tracking table: remembers where the datagrams of each UDP conversation go, in both directions.

A flow is one conversation, and a hop one direction of it. One server must get a whole conversation, and its replies
must find their way back, as in a NAT (RFC 4787, RFC 7857). There is no idle timeout, because a server may send
something after hours. Instead the number of flows is limited for each *group*: those of one owner, those in one pool of
source ports, and all of them. A limit counts open sockets. A group has room for an eighth more, so that closed sockets
can be found in batches (`reclaiming.py`). This module does no I/O.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from itertools import islice, starmap
from math import inf
from operator import attrgetter
from random import Random
from typing import Any, NamedTuple

from appswitch.relay.packets.packets import FourTuple
from appswitch.relay.udp.source_ports import Pool, ReleasedPorts

#: The limits on conversations that one owner has started, and on all of them. Each takes 0.9 to 1.4 KB.
MAX_FLOWS_PER_OWNER = 16384
MAX_FLOWS = 131072
#: An owner stays at this many for as long as closed sockets can make room, so that short exchanges need little memory.
_FIRST_LIMIT = 1024
#: The limit on conversations in one pool. With its `capacity`, some of the 28,232 ephemeral ports remain free to rest.
MAX_FLOWS_PER_POOL = 24576
#: The group of all flows. Other groups are named by their `Owner` or `Pool`.
ALL_FLOWS = None

#: A sender of datagrams: a program's id, or a label for another host or for the outside.
Owner = Hashable
#: A datagram's addresses, followed by its source and destination ports in two bytes each (`FourTuple.key`).
Key = bytes


def capacity(limit: int) -> int:
    """Return how many entries a table may have, including those of closed sockets, if `limit` may be open."""
    return limit + max(1, limit // 8)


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
    has_reply_hop: bool = False  # its keys after the first are the receiver's
    is_contested: bool = False  # another socket with the same address and port talks to its receiver
    was_open: bool = False  # the last search for closed sockets has found its client's open
    unconfirmed_at: float = -inf  # when the client's host did not confirm its socket; inf if no host can be asked

    @property
    def is_doubtful(self) -> bool:
        """Whether its client's host cannot be asked, or has not answered and the flow has been idle since."""
        return self.last_seen <= self.unconfirmed_at


@dataclass(slots=True, eq=False)
class Hop:
    """One direction of a flow. Its datagrams go to `to` (opaque here), with the addresses of `rewrite`, if any."""

    flow: UdpFlow
    to: Any
    rewrite: FourTuple | None
    any_port: bool = False
    is_reply: bool = False  # it holds a source port of a pool
    admitted: object = None  # the header of another host whose repeats the compiled core delivers

    def has_lost_receiver(self) -> bool:
        """Return whether it leads to a program of this host within one virtual IP, whose socket is closed."""
        return self.flow.within_vip and self.rewrite is not None and not self.to.has_socket_for(*self.rewrite)


class FlowTable:
    """The table of all conversations.

    `on_hop_removed` receives the `to` of each removed hop, and `on_drop` each dropped flow. `last_seen` returns when
    the kernel last forwarded a datagram of an offloaded flow. `is_open` returns whether the socket that sent datagrams
    with a key still exists. `on_crowded` gets a group, its size and its limit whenever it grows beyond half of that.
    `on_lost` gets each flow that is evicted although its sockets are not known to be closed.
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
        on_crowded: Callable[[Hashable, int, int], None] = lambda group, size, limit: None,
        on_lost: Callable[[UdpFlow], None] = lambda _: None,
        random: Random | None = None,
    ) -> None:
        self._on_crowded = on_crowded
        self._on_lost = on_lost
        self._ports = ReleasedPorts(random or Random())
        self.is_resting = self._ports.is_resting
        self._pool_sizes = Counter[Pool]()
        self._on_hop_removed, self._max_per_owner, self._max_total = on_hop_removed, max_per_owner, max_total
        self._last_seen, self._on_drop, self._is_open = last_seen, on_drop, is_open
        self._hops: defaultdict[Owner, dict[Key, Hop]] = defaultdict(dict)
        #: The hops that match any source port, by their key without that port.
        self._any_port_hops: defaultdict[Owner, dict[Key, list[Hop]]] = defaultdict(dict)
        self._started_by: defaultdict[Owner, dict[UdpFlow, None]] = defaultdict(dict)
        self._count = 0
        #: The owners whose open sockets have outgrown the first limit.
        self._large_owners: set[Owner] = set()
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

    def members(self, group: Hashable) -> list[UdpFlow]:
        """Return the flows of a group."""
        if isinstance(group, Pool):
            hops = self._hops.get(group.receiver, {})
            return [hop.flow for key, hop in hops.items() if hop.is_reply and key[:-2] == group.prefix]
        return self.all() if group is ALL_FLOWS else list(self._started_by.get(group, ()))

    def source_port(
        self, client: tuple[Owner, Key], receiver: Owner, reply_key: Key, is_taken: Callable[[int], bool], now: float
    ) -> int:
        """Return the source port that `receiver` is to see: if possible, the one to which `reply_key` leads.

        `client` has the owner and the key of the conversation's first hop.
        """
        preferred = int.from_bytes(reply_key[-2:])
        if not (is_taken(preferred) or self.is_resting(receiver, reply_key, now, client)):
            return preferred
        if (holder := self._hops[receiver].get(reply_key)) is not None:
            holder.flow.is_contested = True
        return self._ports.choose(Pool(receiver, reply_key[:-2]), self._hops[receiver], is_taken)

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
        """Create a flow that lasts `lifetime` seconds, evicting others at a limit. Another host has its own `limit`."""
        size = len(self._started_by[owner])
        if limit is None:
            self._reclaim_early(owner, size, now)
        self._before_growth(owner, size, limit or self._max_per_owner, now)
        self._before_growth(ALL_FLOWS, self._count, self._max_total, now)
        flow = UdpFlow(owner, now, now + lifetime)
        self._started_by[owner][flow] = None
        self._count += 1
        return flow

    def _reclaim_early(self, owner: Owner, size: int, now: float) -> None:
        """Drop the flows of closed sockets while an owner has few enough to be checked at once."""
        if size < _FIRST_LIMIT:
            self._large_owners.discard(owner)
        elif size >= capacity(_FIRST_LIMIT) and owner not in self._large_owners:
            remaining = self._drop_closed(owner, _FIRST_LIMIT, now)
            if len(remaining) > _FIRST_LIMIT:
                self._large_owners.add(owner)

    def _before_growth(self, group: Hashable, size: int, limit: int, now: float) -> None:
        if size >= limit // 2:
            self._on_crowded(group, size, limit)
            if size >= capacity(limit):
                self._make_room(group, limit, now)

    def _make_room(self, group: Hashable, limit: int, now: float) -> None:
        """Reduce a group to its limit without waiting for other hosts. The flows of closed sockets go first."""
        remaining = self._drop_closed(group, limit, now)
        self.evict(group, remaining, len(remaining) - limit, now)

    def _drop_closed(self, group: Hashable, limit: int, now: float) -> list[UdpFlow]:
        """Drop the flows of closed sockets until the group is within the limit. Return the remaining flows."""
        flows = sorted(self.members(group), key=attrgetter("last_seen"))
        # Checking a socket takes two system calls, so no more are checked than necessary.
        for flow in islice(filter(self.is_closed, flows), len(flows) - limit):
            self.drop(flow, evicted_at=now)
        return [flow for flow in flows if flow.keys]

    def is_closed(self, flow: UdpFlow) -> bool:
        """Return whether a flow is only a cached denial, or one of its ends is a closed socket of this host."""
        if flow.expires_at != inf:
            return True
        if flow.has_reply_hop:
            return not (self._has_socket(flow.keys[:1]) and self._has_socket(flow.keys[1:]))
        return not self._has_socket(flow.keys)

    def _has_socket(self, end: list[tuple[Owner, Key]]) -> bool:
        # A container has a key for each of its addresses, and its socket may be bound to only one.
        return any(starmap(self._is_open, end))

    def evict(self, group: Hashable, flows: list[UdpFlow], count: int, now: float) -> None:
        """Evict `count` of these flows of a group: the doubtful ones first, then the least recently used.

        The owners with the most flows pay for a full table, so that a flood does not end the others' conversations.
        """
        if count <= 0:
            return
        for flow in flows:
            if flow.offload_countdown == 1:  # as for every flow that the kernel forwards
                flow.last_seen = max(flow.last_seen, self._last_seen(flow))
        ordered = sorted(flows, key=lambda flow: (not flow.is_doubtful, flow.last_seen))
        if group is ALL_FLOWS:
            ordered = _largest_owners_first(ordered)
        for flow in ordered[:count]:
            self._on_lost(flow)
            self.drop(flow, evicted_at=now)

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

    def add_reply_hop(
        self, flow: UdpFlow, owner: Owner, key: Key, to: Any, rewrite: FourTuple | None = None, any_port: bool = False
    ) -> None:
        """Add a hop for the replies of a new flow's receiver. It holds the source port to which `key` leads."""
        pool = Pool(owner, key[:-2])
        self._before_growth(pool, self._pool_sizes[pool], MAX_FLOWS_PER_POOL, flow.last_seen)
        self.add_hop(flow, owner, key, to, rewrite, any_port).is_reply = True
        self._pool_sizes[pool] += 1
        flow.has_reply_hop = True

    def drop(self, flow: UdpFlow, evicted_at: float | None = None) -> None:
        """Remove a flow and its hops, so that its next datagram starts a new one.

        Its source port rests if it is evicted, or if another socket is known that would get its late replies.
        """
        if evicted_at is None and flow.is_contested:
            evicted_at = flow.last_seen
        flows = self._started_by[flow.owner]
        if flow in flows:
            del flows[flow]
            self._count -= 1
        if not flows:
            del self._started_by[flow.owner]
            self._large_owners.discard(flow.owner)
        self._on_drop(flow)
        for owner, key in flow.keys:
            if (hop := self._hops[owner].pop(key, None)) is not None:
                if hop.any_port:
                    self._remove_any_port_hop(owner, _without_source_port(key), hop)
                if hop.is_reply:
                    self._ports.release(owner, key, flow.keys[0], evicted_at)
                    self._leave_pool(Pool(owner, key[:-2]))
                self._on_hop_removed(hop.to)
        flow.keys = []

    def _leave_pool(self, pool: Pool) -> None:
        self._pool_sizes[pool] -= 1
        if not self._pool_sizes[pool]:
            del self._pool_sizes[pool]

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


def _largest_owners_first(flows: list[UdpFlow]) -> list[UdpFlow]:
    """Order flows so that each belongs to the owner that has the most left. Those of one owner keep their order."""
    sizes = Counter(flow.owner for flow in flows)
    remaining = {}
    for flow in flows:
        remaining[flow] = sizes[flow.owner]
        sizes[flow.owner] -= 1
    return sorted(flows, key=remaining.__getitem__, reverse=True)
