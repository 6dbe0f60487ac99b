"""What the parts of a gateway share: the table, the loop, this host's keys, and the limit of connections."""

from __future__ import annotations

import _socket
import logging
import os
import resource
import socket
from contextlib import suppress
from glob import glob

from appswitch.gateway.loop import Loop
from appswitch.gateway.splice import PIPES, Splices
from appswitch.linux import sock_diag
from appswitch.model.gateway import GatewaySettings
from appswitch.model.party import Party, outsider
from appswitch.model.service import Service
from appswitch.peer.header_reader import Callback
from appswitch.peer.hosts import Hosts
from appswitch.peer.open_connections import OpenConnections
from appswitch.table.counters import Counters
from appswitch.table.outcomes import Outcomes
from appswitch.table.store import Table

log = logging.getLogger("appswitch.gateway")
#: Descriptors for all that is no connection: pipes, ports, the table.
_OTHER_DESCRIPTORS = 2 * PIPES + 256


class Context:
    """`beginning`: connections that are not spliced yet."""

    def __init__(self, settings: GatewaySettings, table: Table, counters: Counters) -> None:
        self.settings, self.table, self.counters = settings, table, counters
        self.flows = Outcomes(table, counters.add)
        self.loop = Loop(counters)
        self.splices = Splices(self.loop, counters)
        self.hosts = Hosts()
        self.beginning = 0
        self.connections = OpenConnections(sock_diag.open_socket(), set, lambda: glob("state/ends-*"))
        descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors, descriptors))
        # Two for each connection, and one for each program's UDP socket that goes out here.
        self.most = max(1, min(settings.connections, (descriptors - _OTHER_DESCRIPTORS) // (2 + settings.egress)))
        self._remedy = "raise --gateway-connections"
        if self.most < settings.connections:
            self._remedy = f"raise the switch's limit of {descriptors} open files"

    @property
    def open(self) -> int:
        return self.beginning + self.splices.count

    @property
    def before_rules(self) -> str:
        """So a denial names the host that said no."""
        return f"gateway {self.hosts.node.host}: "

    def wait(self, sock: _socket.socket, events: int, ready: Callback, timeout: float, expired: Callback) -> Callback:
        """Watch a socket, with a timeout in seconds. Returns the function that stops both."""
        self.loop.watch(sock.fileno(), events, lambda _: ready())
        timer = self.loop.call_later(timeout, expired)

        def stop() -> None:
            self.loop.cancel(timer)
            self.loop.forget(sock.fileno())

        return stop

    def has_room(self) -> bool:
        """For one more connection. One through which nothing has passed makes room."""
        if self.open < self.most:
            return True
        self.counters.add("gateway_full")
        log.warning("the gateway has its limit of %d connections, and resets some: %s", self.most, self._remedy)
        return self.splices.evict()

    def still_allows(self, client: bytes, row: Service) -> bool:
        """Whether an outside client may stay connected. Hosts that know policies judge that themselves."""
        access = self.table.policy.access()
        server = access.party(row)
        return not server.groups_only or access.verdict(outsider(client), server, row.port, row.proto).allowed

    def deny(self, client: Party, service: str, destination: bytes, port: int, rule: str) -> str:
        """Record a denial; its rule with the name of this host."""
        rule = self.before_rules + rule
        self.flows.denied(client, service, (destination, port), rule)
        return rule


def outward_socket(address: str, kind: int, uid: int | None) -> socket.socket:
    """One that does not block, and is the user's for the host's firewall rules where that can be. OSError."""
    sock = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind | socket.SOCK_NONBLOCK)
    if uid:
        with suppress(OSError, OverflowError):
            os.fchown(sock.fileno(), uid, -1)
    return sock
