"""Chooses egress gateways (hosts that reach the outside for others) for UDP, and sends DNS queries through them.

A gateway is described by a row of the service table: `real` is its address, and `epoch` the random id of its process.
"""

import dataclasses
import errno
import socket
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from appswitch.dns import resolv_conf
from appswitch.dns.forward import OnResponse, UpstreamAttempt
from appswitch.dns.inquiries import Send
from appswitch.model.cluster.gateway import RESOLVER
from appswitch.model.policy.party import Party
from appswitch.model.routing import balance
from appswitch.model.service import UDP, PeerEndpoint, Service
from appswitch.model.states import OPEN
from appswitch.peer.egress_gateways import EgressGateways
from appswitch.peer.header.datagram import DATA, Datagram
from appswitch.relay.other_hosts.peer_relays import PeerRelays, RemotePeer
from appswitch.table.store import Table


class _PendingQuery(NamedTuple):
    """A DNS query in flight through a gateway. `close` cancels it."""

    resend: Callable[[bytes], None]
    close: Callable[[], None]


class DatagramGateways:
    """The cluster's egress gateways, as of the last `reload`."""

    def __init__(self, table: Table, relays: PeerRelays) -> None:
        self._relays, self._gateways = relays, EgressGateways(table, UDP)
        self.all, self._trust = self._gateways.all, table.trust
        #: The gateways, presented as a list of DNS servers.
        self.resolvers = resolv_conf.parse("")
        self._queries: dict[int, OnResponse] = {}
        self.on_reload: Callable[[], None] = lambda: None
        self.reload()

    def reload(self) -> None:
        rows = self._gateways.all()
        self.available = bool(rows)
        servers = tuple((socket.AF_UNSPEC, PeerEndpoint(row.real, row.epoch)) for row in balance.usable(rows) or rows)
        self.resolvers = dataclasses.replace(self.resolvers, servers=servers, rotate=True)
        self.on_reload()

    @property
    def are_cut_off(self) -> bool:
        """Whether a secure cluster has no gateway. Queries that would use one must then not leave in the clear."""
        return not self.available and self._trust.authority() is not None

    def pick(self, rows: Sequence[Service], program: int, vip: bytes, destination: bytes) -> Service:
        """Choose one of these gateways for a new conversation, and remember the choice for the program."""
        gateway = self._gateways.order(rows, program, vip, destination)[0]
        self._gateways.choose(program, destination, gateway)
        return gateway

    def is_stale(self, program: int, gateway: RemotePeer) -> bool:
        """Return whether the gateway has left its address, or the program has failed over. A draining one stays."""
        endpoint = gateway.address, gateway.epoch
        row = next((row for row in self._gateways.all() if (row.real, row.epoch) == endpoint), None)
        return row is None or (
            row.state in OPEN and self._gateways.chosen(program, gateway.destination) not in (None, row.host)
        )

    def ask(self, send: Send, on_answer: OnResponse) -> UpstreamAttempt:
        """Send a DNS query to a gateway, for a `Forwarder` of `resolvers`. The answer is never truncated."""
        number = send.attempt & 0xFFFF  # sent as the source port; the address RESOLVER marks a DNS query
        if number in self._queries:
            raise OSError(errno.EBUSY, "too many questions")
        self._queries[number] = on_answer
        address, epoch = send.server[1]
        program = send.owner if isinstance(send.owner, int) else 0  # the gateway gives each its own queue
        peer = RemotePeer(address, epoch, DATA, program, RESOLVER, number, RESOLVER, 0, ())
        peer.party = Party(address=RESOLVER, host=self._relays.host)  # a secure cluster accepts no DATA without one
        self._relays.send(peer, send.wire)
        return _PendingQuery(partial(self._relays.send, peer), lambda: self._queries.__delitem__(number))

    def on_dns_answer(self, datagram: Datagram) -> None:
        """Pass a gateway's DNS answer to its query. The port field holds the query's number."""
        if (on_answer := self._queries.get(datagram.port)) is not None:
            on_answer(datagram.payload)
