"""What the parts of a gateway share: the table, the loop, this host's keys, and each direction's connections."""

from __future__ import annotations

import _socket
import os
import resource
import socket
from contextlib import suppress
from glob import glob

from appswitch.gateway import limits
from appswitch.gateway.direction import Direction
from appswitch.gateway.loop import Loop
from appswitch.linux import sock_diag
from appswitch.model.gateway import GatewaySettings
from appswitch.model.policy.party import Party, outsider
from appswitch.model.service import Service
from appswitch.peer.header_reader import Callback
from appswitch.peer.hosts import Hosts
from appswitch.peer.open_connections import OpenConnections
from appswitch.table.counters import Counters
from appswitch.table.outcomes import Outcomes
from appswitch.table.store import Table


class Context:
    def __init__(self, settings: GatewaySettings, table: Table, counters: Counters) -> None:
        self.settings, self.table, self.counters = settings, table, counters
        self.flows = Outcomes(table, counters.add)
        self.loop = Loop(counters)
        self.hosts = Hosts()
        self.connections = OpenConnections(sock_diag.open_socket(), set, lambda: glob("state/ends-*"))
        descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors, descriptors))

        def direction(name: str, its: limits.Limits) -> Direction:
            remedy = "raise --gateway-connections"
            if its.connections < settings.connections:
                remedy = f"raise the switch's limit of {descriptors} open files"
            return Direction(name, its, remedy, self.loop, counters)

        inward, outward = limits.divide(settings, descriptors)
        self.ingress, self.egress = direction("ingress", inward), direction("egress", outward)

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
