"""Requests refusal leases for the ports that this host keeps asking about, and says which hosts must still be asked.

Requests travel beside the queries, and nothing waits for them. A host whose grant is lost or declined is therefore
asked as usual, and so is one that has only just got a program of the virtual IP.
"""

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from itertools import count
from math import inf

from appswitch.model.cluster.refusal_lease import DURATION, LeaseMessage, LeaseStep, ServicePort
from appswitch.model.service import PeerEndpoint
from appswitch.util.limits.bounded_dict import BoundedDict

#: Seconds between the requests for one port. A lease that is in use is renewed before it expires.
RENEWAL_INTERVAL = 0.75 * DURATION
#: Leases are requested after this many queries, each within that interval of the last. Rarer queries are cheaper alone.
MIN_QUERIES = 3
#: The number of closed ports that are remembered. The oldest is forgotten, and its hosts are asked again.
MAX_PORTS = 1024


@dataclass(slots=True)
class _PortState:
    """The recent queries about one port, its latest request, and its leases. Relays are known by their epochs."""

    queries: int = 0
    queried_at: float = -inf
    number: int = 0
    requested_at: float = -inf
    awaited: set[bytes] = field(default_factory=set)
    expiries: dict[bytes, float] = field(default_factory=dict)


class ReceivedLeases:
    """The leases that other hosts have granted to this one. They end with the process."""

    def __init__(self, clock: Callable[[], float], send: Callable[[PeerEndpoint, LeaseMessage], None]) -> None:
        self._clock = clock
        self._send = send
        self._numbers = count(time.monotonic_ns())  # above the previous process's, whose grants may still arrive
        self._ports = BoundedDict[tuple[ServicePort, bytes], _PortState](MAX_PORTS)

    def to_ask(self, port: ServicePort, address: bytes, relays: Mapping[str, PeerEndpoint]) -> dict[str, PeerEndpoint]:
        """Return those of `relays` that have granted no lease, and request leases if such queries are frequent."""
        now = self._clock()
        state = self._ports.setdefault((port, address), _PortState())
        state.queries = state.queries + 1 if now - state.queried_at < RENEWAL_INTERVAL else 1
        state.queried_at = now
        if state.queries >= MIN_QUERIES and now - state.requested_at >= RENEWAL_INTERVAL:
            state.number = next(self._numbers)
            state.requested_at = now
            state.awaited = {relay.incarnation for relay in relays.values()}
            state.expiries = {epoch: expiry for epoch, expiry in state.expiries.items() if expiry > now}
            for relay in relays.values():
                self._send(relay, LeaseMessage(LeaseStep.REQUEST, state.number, port, address))
        return {host: relay for host, relay in relays.items() if state.expiries.get(relay.incarnation, -inf) <= now}

    def on_grant(self, sender: PeerEndpoint, grant: LeaseMessage) -> None:
        state = self._ports.get((grant.port, grant.address))
        if state is not None and grant.number == state.number and sender.incarnation in state.awaited:
            state.expiries[sender.incarnation] = state.requested_at + DURATION

    def on_withdrawal(self, sender: PeerEndpoint, withdrawal: LeaseMessage) -> None:
        """Give up the sender's lease, and any grant that the withdrawal has overtaken."""
        if (state := self._ports.get((withdrawal.port, withdrawal.address))) is not None:
            state.awaited.discard(sender.incarnation)
            state.expiries.pop(sender.incarnation, None)
        self._send(sender, withdrawal._replace(step=LeaseStep.RELEASE))
