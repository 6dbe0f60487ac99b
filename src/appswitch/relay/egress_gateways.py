"""Datagrams and DNS questions of programs that go out by egress gateways."""

from __future__ import annotations

import dataclasses
import errno
import select
import socket
from collections.abc import Callable
from typing import NamedTuple

from appswitch.dns import resolv_conf
from appswitch.dns.forward import Attempt, Heard, Poller
from appswitch.dns.inquiries import Send
from appswitch.header.datagram import DATA, Datagram
from appswitch.model.gateway import RESOLVER
from appswitch.model.service import Place
from appswitch.relay.host_socket import OtherHost, PeerRelays
from appswitch.table import gateways
from appswitch.table.store import Table


class _Question(NamedTuple):
    close: Callable[[], None]


class EgressGateways:
    """`gone` is given the lives of gateways that are no more."""

    def __init__(self, poller: Poller, table: Table, hosts: PeerRelays, gone: Callable[[set[bytes]], None]) -> None:
        self._table, self._hosts, self._gone = table, hosts, gone
        self.places: list[Place] = []
        #: The gateways as DNS servers.
        self.resolvers = resolv_conf.parse("")
        self._questions: dict[int, Heard] = {}
        self._watcher = table.records.watch(gateways.GATEWAY)
        self.close = self._watcher.close
        poller.watch(self._watcher.fd, select.EPOLLIN, self._read)
        self._read(0)

    def _read(self, _events: int) -> None:
        self._watcher.clear()
        before = self.places
        self.places = [each.datagrams for each in gateways.gateways(self._table.records, "") if each.datagrams]
        if self.places != before:
            servers = tuple((socket.AF_UNSPEC, place) for place in self.places)
            self.resolvers = dataclasses.replace(self.resolvers, servers=servers, rotate=True)
            self._gone({place.life for place in before if place not in self.places})

    def pick(self, program: int, source_port: int) -> Place:
        """The same for all of a socket's conversations: its peers see one address. There must be `places`."""
        return max(self.places, key=lambda place: hash((place, program, source_port)))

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
