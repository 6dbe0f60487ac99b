"""Reclaims the conversations of closed sockets in the background, before a table or a pool of source ports is full.

Nothing tells the relay that a client has closed its socket. Once a group of conversations has reached half of its
limit, the relay therefore *sweeps* it: it asks the kernel about the sockets of this host, and other hosts about theirs.

Some sockets cannot be checked: those of clients outside the cluster, and those of a host that does not answer in time.
They count as open, their idle conversations are dropped first, and their counter is
`udp_evicted_unconfirmed`.
"""

from collections.abc import Callable, Hashable
from functools import partial
from math import inf

from appswitch.linux.events.timers import Timers
from appswitch.relay.other_hosts.peer_relays import PeerRelays, RemotePeer
from appswitch.relay.other_hosts.remote_conversations import REMOTE_OWNER
from appswitch.relay.other_hosts.socket_queries import SocketQueries
from appswitch.relay.udp.conntrack import FlowTable, UdpFlow, capacity
from appswitch.util.limits.bounded_dict import BoundedDict

#: How many conversations of this host are checked in one turn of the event loop.
_CHECKS_PER_TURN = 256
_MAX_GROUPS = 1024


class Reclaimer:
    def __init__(self, timers: Timers, flows: FlowTable, relays: PeerRelays) -> None:
        self._timers = timers
        self._flows = flows
        self.queries = SocketQueries(timers, relays, self._on_result)
        #: The size at which each group is swept next. It is infinite during a sweep.
        self._thresholds = BoundedDict[Hashable, float](_MAX_GROUPS)

    def on_crowded(self, group: Hashable, size: int, limit: int) -> None:
        """Start a sweep if a group of `FlowTable` has grown enough since its last one."""
        if size >= self._thresholds.get(group, 0):
            self._thresholds[group] = inf
            self._timers.call_later(0, partial(self._sweep, group, limit))

    def _sweep(self, group: Hashable, limit: int) -> None:
        # Conversations that have outlasted a sweep are probably still open, so they are checked last.
        flows = sorted(self._flows.members(group), key=lambda flow: (flow.was_open, flow.last_seen))
        local = [flow for flow in reversed(flows) if not _has_remote_client(flow)]
        remote = [(flow, flow.peer) for flow in flows if _has_remote_client(flow) and flow.unconfirmed_at != inf]
        finish = partial(self._finish, group, limit, flows)
        self._check_local(local, partial(self.queries.ask, remote, finish))

    def _check_local(self, flows: list[UdpFlow], on_done: Callable[[], None]) -> None:
        """Drop those of this host's conversations whose sockets are closed, starting at the end of the list."""
        now = self._timers.now()
        for _ in range(min(_CHECKS_PER_TURN, len(flows))):
            flow = flows.pop()
            flow.was_open = not self._flows.is_closed(flow)
            if flow.keys and not flow.was_open:
                self._flows.drop(flow, evicted_at=now)
        if flows:
            self._timers.call_later(0, partial(self._check_local, flows, on_done))
        else:
            on_done()

    def _on_result(self, flow: UdpFlow, is_open: bool | None, asked_at: float) -> None:
        flow.was_open = bool(is_open)
        flow.unconfirmed_at = -inf if is_open else asked_at
        if is_open is False and flow.keys and flow.last_seen <= asked_at:
            self._flows.drop(flow, evicted_at=self._timers.now())

    def _finish(self, group: Hashable, limit: int, swept: list[UdpFlow]) -> None:
        """Evict the conversations that still exceed the limit, and plan the next sweep."""
        remaining = [flow for flow in swept if flow.keys]
        self._flows.evict(group, remaining, len(remaining) - limit, self._timers.now())
        # The next sweep must have time to finish before the group reaches its capacity.
        self._thresholds[group] = min(len(remaining) + limit // 4, (limit + capacity(limit)) // 2)


def loss_counter(flow: UdpFlow) -> str:
    """Return the name of the counter for a flow that is evicted although its sockets are not known to be closed."""
    is_unconfirmed = flow.is_doubtful or (_has_remote_client(flow) and not flow.was_open)
    return "udp_evicted_unconfirmed" if is_unconfirmed else "udp_evicted"


def _has_remote_client(flow: UdpFlow) -> bool:
    if not isinstance(flow.peer, RemotePeer):
        return False
    initiator, _key = flow.keys[0]
    return initiator == REMOTE_OWNER and flow.expires_at == inf
