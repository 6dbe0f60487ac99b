"""Datagrams and DNS questions of programs that go out by egress gateways."""

from __future__ import annotations

import dataclasses
import errno
import select
import socket
from collections.abc import Callable, Sequence
from typing import NamedTuple

from appswitch.dns import resolv_conf
from appswitch.dns.forward import Attempt, Heard
from appswitch.dns.inquiries import Send
from appswitch.header.datagram import DATA, Datagram
from appswitch.linux.event_loop import EventLoop
from appswitch.model.gateway import RESOLVER
from appswitch.model.routing import balance
from appswitch.model.service import UDP, PeerEndpoint, Service
from appswitch.model.states import OPEN
from appswitch.peer.egress_gateways import EgressGateways
from appswitch.relay.host_socket import OtherHost, PeerRelays
from appswitch.table import drained_hosts, gateways
from appswitch.table.store import Table


class _Question(NamedTuple):
    close: Callable[[], None]


class DatagramGateways:
    """`changed` is called when conversations may have lost their gateway; see `is_stale`."""

    def __init__(self, loop: EventLoop, table: Table, hosts: PeerRelays, changed: Callable[[], None]) -> None:
        self._hosts, self._changed, self._gateways = hosts, changed, EgressGateways(table, UDP)
        self.all = self._gateways.all
        #: The gateways as DNS servers.
        self.resolvers = resolv_conf.parse("")
        self._questions: dict[int, Heard] = {}
        self._watchers = [
            table.records.watch(kind) for kind in (gateways.GATEWAY, gateways.FAILOVER, drained_hosts.KIND)
        ]
        for watcher in self._watchers:
            loop.watch(watcher.fd, select.EPOLLIN, self._on_change)
        self._read()

    def close(self) -> None:
        for watcher in self._watchers:
            watcher.close()

    def _on_change(self, _events: int) -> None:
        for watcher in self._watchers:
            watcher.clear()
        self._read()
        self._changed()

    def _read(self) -> None:
        rows = self._gateways.all()
        self.any = bool(rows)
        servers = tuple((socket.AF_UNSPEC, PeerEndpoint(row.real, row.epoch)) for row in balance.usable(rows) or rows)
        self.resolvers = dataclasses.replace(self.resolvers, servers=servers, rotate=True)

    def pick(self, rows: Sequence[Service], program: int, vip: bytes, destination: bytes) -> Service:
        """Choose one of these gateways for a new conversation, and make it the program's."""
        gateway = self._gateways.order(rows, program, vip, destination)[0]
        self._gateways.choose(program, destination, gateway)
        return gateway

    def is_stale(self, program: int, destination: bytes, life: bytes) -> bool:
        """Whether a conversation's gateway is gone, or has failed the program. Draining moves none."""
        row = next((row for row in self._gateways.all() if row.epoch == life), None)
        return row is None or (
            row.state in OPEN and self._gateways.chosen(program, destination) not in (None, row.host)
        )

    def ask(self, send: Send, heard: Heard) -> Attempt:
        """For a `Forwarder` of `resolvers`. The answer is whole, as over TCP."""
        number = send.attempt & 0xFFFF
        if number in self._questions:
            raise OSError(errno.EBUSY, "too many questions")
        self._questions[number] = heard
        address, life = send.server[1]
        self._hosts.send(OtherHost(address, life, DATA, 0, RESOLVER, number, RESOLVER, 0, ()), send.wire)
        return _Question(lambda: self._questions.__delitem__(number))

    def answered(self, found: Datagram) -> None:
        if (heard := self._questions.get(found.port)) is not None:
            heard(found.payload)
