"""What a process knows of its cluster: this host's keys and address, and how connects to other hosts have fared."""

from __future__ import annotations

import errno
import os
import time
from collections import OrderedDict
from collections.abc import Collection
from typing import Final

from appswitch.header.connection import Sender
from appswitch.header.keys import KeyRing
from appswitch.model.identity import Tags
from appswitch.model.node import LocalNode
from appswitch.model.policy.party import Party
from appswitch.model.routing.balance import endpoint
from appswitch.model.service import Service

#: Seconds for which a host that did not answer is tried last.
_SILENT = 10.0
#: Seconds for which no data goes with a SYN to a host, once the network is found to drop those.
_PLAIN = 600.0
#: Consecutive connects, each begun after the last was checked, that must lose their first SYN before that is assumed.
MAX_LOST_SYNS = 3
#: Seconds between two looks at how a non-blocking connect to a host has fared.
_LOOK = 10.0
_KEPT = 4096


class Peer:
    """Another host's address. Times are of the monotonic clock, in seconds."""

    __slots__ = ("_look_at", "_lost", "_lost_at", "_plain_until", "unanswered")

    def __init__(self) -> None:
        self._plain_until = 0.0
        self._look_at = 0.0
        self._lost, self._lost_at = 0, 0.0
        self.unanswered = False

    def takes_early_data(self, now: float) -> bool:
        """May data go with the SYN?"""
        return now >= self._plain_until

    def early_data_sent(self, began: float, now: float, *, lost: bool) -> bool:
        """Note how a SYN with data has fared. Returns True if that makes the next ones go without data."""
        if not lost or now > self._lost_at + _PLAIN:
            self._lost = 0
        if lost and began >= self._lost_at:
            self._lost, self._lost_at = self._lost + 1, now
        if self._lost < MAX_LOST_SYNS:
            return False
        self._lost, self._plain_until = 0, now + _PLAIN
        return True

    def to_be_looked_at(self, now: float) -> bool:
        """Is it time to see how a connect that nobody waits for has fared?"""
        if now < self._look_at and not self._lost:
            return False
        self._look_at = now + _LOOK
        return True


class Hosts:
    """`node` is this host as a member; outside a cluster there are no keys, and no other hosts."""

    def __init__(self) -> None:
        self.node = LocalNode()
        self.ring: KeyRing | None = None
        self._sender: Final = Sender(os.urandom)
        self._peers: Final[OrderedDict[str, Peer]] = OrderedDict()
        #: Addresses that did not answer → until when they are tried last.
        self._silent: Final[dict[str, float]] = {}

    def join(self, node: LocalNode) -> None:
        """What the supervisor says of this host, now."""
        if (node.host, node.address, node.bind) != (self.node.host, self.node.address, self.node.bind):
            self._peers.clear()  # the network may be another
            self._silent.clear()
        self.node = node
        self.ring = KeyRing(node.keys) if node.host and node.keys else None

    def reaches(self, row: Service) -> bool:
        """Can one connect to its real port with a header?"""
        return self.ring is not None and bool(row.real[0] and row.epoch)

    def header(
        self, row: Service, client: tuple[bytes, int], server: tuple[bytes, int], tags: Tags, party: Party | None = None
    ) -> bytes:
        """The next header to this instance; only for one that `reaches` is true of."""
        assert self.ring is not None
        return self._sender.write(self.ring, row, *client, *server, tags, party)

    def peer(self, address: str) -> Peer:
        found = self._peers.get(address)
        if found is None:
            if len(self._peers) >= _KEPT:
                self._peers.popitem(last=False)
            found = self._peers[address] = Peer()
        return found

    def was_silent(self, address: str, now: float) -> None:
        """It did not answer in time."""
        self._silent[address] = now + _SILENT
        self.peer(address).unanswered = True

    def dialing(self, row: Service, until: float) -> None:
        """If its host timed out before, only this connect finds out whether it is back. Others avoid it `until`."""
        peer = self.peer(row.real[0])
        if peer.unanswered:
            peer.unanswered = False
            self._silent[row.real[0]] = until

    def failed(self, row: Service, code: int, now: float) -> None:
        """Try the instance last for a while, unless the error is this host's own."""
        if code in (errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.ENETUNREACH):
            self._silent[endpoint(row)] = now + _SILENT

    def connected(self, row: Service) -> None:
        if self._silent:
            self._silent.pop(row.real[0], None)
            self._silent.pop(endpoint(row), None)

    def silent(self) -> Collection[str]:
        """The addresses that did not answer lately."""
        if self._silent:
            now = time.monotonic()
            for address in [address for address, until in self._silent.items() if until <= now]:
                del self._silent[address]
        return self._silent
