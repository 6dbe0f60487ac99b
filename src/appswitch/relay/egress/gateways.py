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
        self._relays = relays
        self._trust = table.trust
        self._gateways = EgressGateways(table, UDP)
        #: Returns the rows of all gateways.
        self.all = self._gateways.all
        #: Whether the cluster has a gateway.
        self.available = False
        #: The gateways, presented as a list of DNS servers.
        self.resolvers = resolv_conf.parse("")
        #: The callback of each DNS query in flight, by the query's number.
        self._queries: dict[int, OnResponse] = {}
        self.on_reload: Callable[[], None] = lambda: None
        self.reload()

    def reload(self) -> None:
        """Read the gateways from the table again."""
        rows = self._gateways.all()
        self.available = bool(rows)
        # A DNS server is a pair of a family and an address. Only `ask` reads these, so the address can be an endpoint.
        servers = tuple((socket.AF_UNSPEC, PeerEndpoint(row.real, row.epoch)) for row in balance.usable(rows) or rows)
        self.resolvers = dataclasses.replace(self.resolvers, servers=servers, rotate=True)
        self.on_reload()

    @property
    def are_cut_off(self) -> bool:
        """Whether a secure cluster has no gateway. Queries for a gateway must then not leave in the clear."""
        return not self.available and self._trust.authority() is not None

    def pick(self, rows: Sequence[Service], program: int, vip: bytes, destination: bytes) -> Service:
        """Choose one of these gateways for a new conversation, and remember the choice for the program."""
        gateway = self._gateways.order(rows, program, vip, destination)[0]
        self._gateways.choose(program, destination, gateway)
        return gateway

    def is_stale(self, program: int, gateway: RemotePeer) -> bool:
        """Return whether a conversation must leave its gateway.

        That is so if the gateway has restarted or moved, or if the program has failed over to another gateway. A
        conversation stays with a gateway that is draining.
        """
        endpoint = gateway.address, gateway.epoch
        row = next((row for row in self._gateways.all() if (row.real, row.epoch) == endpoint), None)
        if row is None:
            return True
        if row.state not in OPEN:
            return False
        chosen_host = self._gateways.chosen(program, gateway.destination)
        return chosen_host is not None and chosen_host != row.host

    def ask(self, send: Send, on_answer: OnResponse) -> UpstreamAttempt:
        """Send a DNS query to a gateway, for a `Forwarder` of `resolvers`. The answer is never truncated."""
        number = send.attempt & 0xFFFF  # sent as the source port; the address RESOLVER marks a DNS query
        if number in self._queries:
            raise OSError(errno.EBUSY, "too many questions")
        self._queries[number] = on_answer
        _family, (address, epoch) = send.server
        program = send.owner if isinstance(send.owner, int) else 0  # the gateway gives each its own queue
        peer = RemotePeer(
            address=address,
            epoch=epoch,
            kind=DATA,
            instance=program,
            source=RESOLVER,
            source_port=number,
            destination=RESOLVER,
            port=0,
            tags=(),
            party=Party(address=RESOLVER, host=self._relays.host),  # a secure cluster accepts no DATA without a party
        )
        self._relays.send(peer, send.wire)
        return _PendingQuery(resend=partial(self._relays.send, peer), close=partial(self._forget_query, number))

    def _forget_query(self, number: int) -> None:
        del self._queries[number]

    def on_dns_answer(self, datagram: Datagram) -> None:
        """Pass a gateway's DNS answer to its query. The port field holds the query's number."""
        if (on_answer := self._queries.get(datagram.port)) is not None:
            on_answer(datagram.payload)
