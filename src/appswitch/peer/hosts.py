"""One process's knowledge of its cluster: this host's keys and address, and the outcomes of connects to other hosts.

Connects may use TCP Fast Open, which sends the header as "early data" in the SYN. Some networks drop such SYNs.
A `row` is an instance of a service, and `row.real` the address and port at which its host accepts connections to it.
"""

import errno
import os
import time
from collections.abc import Collection
from typing import Final

from appswitch.model.cluster.node import LocalNode
from appswitch.model.identity import Tags
from appswitch.model.policy.party import Party
from appswitch.model.routing.balance import endpoint
from appswitch.model.service import Service
from appswitch.peer.header.connection import Sender
from appswitch.peer.header.keys import KeyRing
from appswitch.util.limits.bounded_dict import BoundedDict

#: Seconds for which a host that did not answer is tried last.
_FAILURE_PENALTY = 10.0
#: Seconds for which Fast Open to a host is disabled, once the network is found to drop SYNs with data.
_FAST_OPEN_PAUSE = 600.0
#: Fast Open is disabled after this many consecutive connects lose their first SYN, each begun after the last loss.
MAX_LOST_SYNS = 3
#: Seconds between checks of whether a non-blocking connect to a host has lost its SYN.
_CHECK_INTERVAL = 10.0
_MAX_PEERS = 4096


class Peer:
    """The Fast Open, delay and timeout history of one remote address. Times are seconds of the monotonic clock."""

    __slots__ = ("_lost", "_lost_at", "_next_check_at", "_plain_until", "slow_handshakes", "unanswered")

    def __init__(self) -> None:
        self._plain_until = 0.0  # Fast Open is disabled until then
        self._next_check_at = 0.0
        self._lost, self._lost_at = 0, 0.0  # the consecutive SYNs with data that were lost, and when the last one was
        self.unanswered = False  # the last connect timed out, and no other has been tried since
        self.slow_handshakes = 0  # the latest handshakes in a row that took longer than a connect() may be parked

    def takes_early_data(self, now: float) -> bool:
        return now >= self._plain_until

    def early_data_sent(self, started_at: float, now: float, *, lost: bool) -> bool:
        """Record whether a SYN with data was lost. Return True if that disables Fast Open."""
        if not lost or now > self._lost_at + _FAST_OPEN_PAUSE:
            self._lost = 0
        if lost and started_at >= self._lost_at:
            self._lost, self._lost_at = self._lost + 1, now
        if self._lost < MAX_LOST_SYNS:
            return False
        self._lost, self._plain_until = 0, now + _FAST_OPEN_PAUSE
        return True

    def is_check_due(self, now: float) -> bool:
        """Return whether to check this connect for a lost SYN, although no call is waiting for it."""
        if now < self._next_check_at and not self._lost:
            return False
        self._next_check_at = now + _CHECK_INTERVAL
        return True


class Hosts:
    """The state for connecting to other hosts. `node` describes this host. `ring` has the cluster's keys, if any."""

    def __init__(self) -> None:
        self.node = LocalNode()
        self.ring: KeyRing | None = None
        self._sender: Final = Sender(os.urandom)
        self._peers: Final = BoundedDict[str, Peer](_MAX_PEERS)
        #: Maps each address or endpoint that failed to the time until which it is tried last.
        self._silent: Final[dict[str, float]] = {}

    def join(self, node: LocalNode) -> None:
        """Apply the supervisor's current description of this host."""
        if (node.host, node.address, node.bind) != (self.node.host, self.node.address, self.node.bind):
            self._peers.clear()  # the network may have changed
            self._silent.clear()
        self.node = node
        self.ring = KeyRing(node.keys) if node.host and node.keys else None

    def reaches(self, row: Service) -> bool:
        """Return whether we have what a header needs: keys, the instance's address and its `epoch` (a replay nonce)."""
        return self.ring is not None and bool(row.real[0] and row.epoch)

    def header(
        self, row: Service, client: tuple[bytes, int], server: tuple[bytes, int], tags: Tags, party: Party
    ) -> bytes:
        """Return the next header for this instance, for which `reaches` must be true."""
        assert self.ring is not None
        return self._sender.write(self.ring, row, *client, *server, tags, party)

    def peer(self, address: str) -> Peer:
        if (peer := self._peers.get(address)) is None:
            peer = self._peers[address] = Peer()
        return peer

    def was_silent(self, address: str, now: float) -> None:
        """Record that a connect to this address timed out."""
        self._silent[address] = now + _FAILURE_PENALTY
        self.peer(address).unanswered = True

    def dialing(self, row: Service, until: float) -> None:
        """If the host timed out before, let only this connect test it. Other connects avoid it until `until`."""
        peer = self.peer(row.real[0])
        if peer.unanswered:
            peer.unanswered = False
            self._silent[row.real[0]] = until

    def failed(self, row: Service, code: int, now: float) -> None:
        """Try the instance last for a while, unless the error is local to this host."""
        if code in (errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.ENETUNREACH):
            self._silent[endpoint(row)] = now + _FAILURE_PENALTY

    def connected(self, row: Service) -> None:
        if self._silent:
            self._silent.pop(row.real[0], None)
            self._silent.pop(endpoint(row), None)

    def silent(self) -> Collection[str]:
        """Return the addresses and endpoints that failed recently."""
        if self._silent:
            now = time.monotonic()
            for address in [address for address, until in self._silent.items() if until <= now]:
                del self._silent[address]
        return self._silent
