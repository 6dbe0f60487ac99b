"""The other hosts: one UDP socket of this host's for all datagrams to and from their relays, and their proofs."""

from __future__ import annotations

import logging
import os
import select
import socket
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from appswitch.dns.forward import Stats
from appswitch.header import datagram
from appswitch.header.datagram import Datagram, Sender
from appswitch.header.keys import KeyRing
from appswitch.header.parts import Parts, cut, goes_whole
from appswitch.header.refused import Refused, Unauthenticated
from appswitch.header.window import Windows
from appswitch.linux.event_loop import EventLoop
from appswitch.linux.ports import bind_in
from appswitch.linux.sockopt import IP_MTU_DISCOVER, IPV6_MTU_DISCOVER, PMTUDISC_DONT, SO_RCVBUFFORCE
from appswitch.model import tunnel
from appswitch.model.identity import Tags
from appswitch.model.node import LocalNode
from appswitch.model.policy.party import Party
from appswitch.model.service import PeerEndpoint
from appswitch.peer.source_check import check_source
from appswitch.table.store import Table

#: Datagrams taken at a time: programs of this host must have their turns.
_AT_ONCE = 64
_BUFFER = 4 << 20

log = logging.getLogger("appswitch.relay")


@dataclass(slots=True)
class OtherHost:
    """The other end of a conversation on another host, and what its datagrams say there.

    `address`: of its relay, as sendto() takes it; `life`: that relay's. `row`: the key of the service's row in the
    table; or, when it has none, `host`: whose relay that is. `version` of the table as of which it was there. What
    comes back there has `kind` ANSWER.
    """

    address: tuple[str, int]
    life: bytes
    kind: int
    instance: int
    source: bytes
    source_port: int
    destination: bytes
    port: int
    tags: Tags
    row: bytes = b""
    host: str = ""
    version: int = 0
    #: The client. Never for a host that knows groups only (`Access.groups_only`).
    party: Party | None = None
    #: The client's tags have changed since the other host admitted the conversation.
    retagged: bool = False
    #: As of `version`, the instance's health check does not pass.
    failing: bool = False
    #: The server spoke first after a restart. The client's next datagram opens the conversation again, as its own.
    provisional: bool = False


class PeerRelays:
    """`arrived` is given what hosts of the cluster send, with the address that it came from."""

    def __init__(
        self, loop: EventLoop, table: Table, stats: Stats, arrived: Callable[[Datagram, tuple[str, int]], None]
    ) -> None:
        self._loop, self._table, self._stats, self._arrived = loop, table, stats, arrived
        self._node = LocalNode()
        self._ring: KeyRing | None = None
        self._socket: socket.socket | None = None
        self._sender = Sender(os.urandom)
        self._windows = Windows()
        self._parts = Parts(loop, lambda: stats.add("udp_incomplete"))
        #: Called when a new life has begun.
        self.renewed: Callable[[], None] = lambda: None

    @property
    def life(self) -> bytes:
        """This relay's, by which others' datagrams are fresh; with `real` part of every row."""
        return self._sender.life if self.real[0] else b""

    @property
    def real(self) -> tuple[str, int]:
        """Where other hosts send what is for programs of this one; ("", 0) when there is nowhere."""
        if self._socket is None or not self._node.address:
            return "", 0
        return self._node.address, self._socket.getsockname()[1]

    @property
    def place(self) -> PeerEndpoint | None:
        """Both."""
        return PeerEndpoint(self.real, self.life) if self.real[0] else None

    def join(self, node: LocalNode) -> None:
        """This host's place in the cluster, at the start and whenever it changes."""
        before, self._node = self._node, node
        moved = (node.bind, node.port_range, bool(node.host)) != (before.bind, before.port_range, bool(before.host))
        self._ring = KeyRing(node.keys) if node.host and node.keys else None
        if not self._sender.life.startswith(tunnel.host_bytes(node.address)):
            self._begin_life()
        if moved or (self._socket is None and node.address):
            self.close()
            if self._ring is not None and node.local:
                self._open()

    def _begin_life(self) -> None:
        mark = tunnel.host_bytes(self._node.address)
        self._sender, self._windows = Sender(lambda size: mark + os.urandom(size - len(mark))), Windows()

    def _open(self) -> None:
        own = self._node.local
        family = socket.AF_INET6 if ":" in own else socket.AF_INET
        made = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
        try:
            bind_in(made, own, self._node.port_range)
        except OSError as error:
            made.close()
            log.error("no port on %s for incoming datagrams from other hosts: %s", own, error.strerror)
            return
        try:
            made.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, _BUFFER)
        except OSError:
            made.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER)  # as much as net.core.rmem_max allows
        # What is longer than the network takes goes in fragments.
        if family == socket.AF_INET:
            made.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, PMTUDISC_DONT)
        else:
            made.setsockopt(socket.IPPROTO_IPV6, IPV6_MTU_DISCOVER, PMTUDISC_DONT)
        self._socket = made
        self._loop.watch(made.fileno(), select.EPOLLIN, self._ready)

    def close(self) -> None:
        """Give the socket back; what is on its way is lost."""
        if self._socket is not None:
            self._loop.forget(self._socket.fileno())
            self._socket.close()
            self._socket = None

    def send(self, away: OtherHost, payload: bytes, traffic_class: int = 0, kind: int | None = None) -> None:
        """Send to the other end of a conversation, in two parts where one has no room for it."""
        if self._socket is None or self._ring is None:
            return  # lost, as on a network that is down
        whole = Datagram(
            away.kind if kind is None else kind,
            traffic_class,
            away.life,
            self._sender.life,
            self._sender.next(away.life),
            away.instance,
            away.source,
            away.destination,
            away.source_port,
            away.port,
            away.tags,
            payload,
            away.party,
        )
        parts = (whole,) if goes_whole(whole) else cut(whole, self._sender.next(away.life))
        with suppress(OSError):  # lost: the queue is full, or the network is down
            for part in parts:
                self._socket.sendto(datagram.encode(part, self._ring), socket.MSG_DONTWAIT, away.address)
        self._stats.add("udp_sent")

    def _check_source(self, found: Datagram, source: str) -> None:
        """Conversations are found by their sender's life, so no host may use another's. Raises Unauthenticated."""
        if not found.sender.startswith(tunnel.host_bytes(source)):
            raise Unauthenticated("it has the life of another host's relay")
        check_source(self._table, source, found.party, opens=found.kind & ~datagram.FIRST == datagram.DATA)

    def _ready(self, _events: int) -> None:
        for _ in range(_AT_ONCE):
            if self._socket is None:
                return
            try:
                data, address = self._socket.recvfrom(1 << 16)
            except BlockingIOError:
                return
            except OSError:
                continue
            if self._ring is None:
                continue
            try:
                found = datagram.verify(data, self._ring, self._sender.life, self._windows)
                self._check_source(found, address[0])
            except Refused as refused:
                self._stats.add(f"udp_{refused.reason}")
                continue
            if self._windows.full:  # of no sender may it be forgotten what came: begin anew, and tell others so
                self._begin_life()
                self.renewed()
            whole: Datagram | None = found
            if found.kind & (datagram.FIRST | datagram.REST):
                whole = self._parts.join(found)
            if whole is None:
                continue
            self._stats.add("udp_arrived")
            self._arrived(whole, (address[0], address[1]))
