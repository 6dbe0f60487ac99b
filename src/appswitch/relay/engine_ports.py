"""UDP from outside to a container: the relay binds its ports in the engine's namespace, too. IPv4 only."""

from __future__ import annotations

import logging
import select
import socket
import struct
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from appswitch.dns.forward import Poller
from appswitch.linux import other_namespace
from appswitch.model.address import MAPPED, is_loopback
from appswitch.model.party import outsider
from appswitch.relay import packets
from appswitch.relay.flows import Flows
from appswitch.relay.program import Program, Write
from appswitch.table.outcomes import Outcomes

log = logging.getLogger("appswitch.relay")

#: Ports of one program; datagrams of one port before others have their turn.
_MOST, _AT_ONCE = 256, 64
_DNS_PORT = 53


class Outsider(NamedTuple):
    """Where answers go."""

    sock: socket.socket
    address: tuple[str, int]

    def send(self, payloads: Iterable[bytes]) -> None:
        with suppress(OSError):  # no room, or the port is closed: lost
            for payload in payloads:
                self.sock.sendto(payload, self.address)


class EnginePorts:
    """`is_virtual`: whether an address (16 bytes) is or may be a program's."""

    def __init__(
        self, poller: Poller, outcomes: Outcomes, flows: Flows, write: Write, is_virtual: Callable[[bytes], bool]
    ) -> None:
        self._poller, self._flows, self._write, self._is_virtual = poller, flows, write, is_virtual
        self._outcomes = outcomes
        self._sockets: dict[Program, dict[int, socket.socket]] = {}

    def follow(self, program: Program, bound: Iterable[int]) -> None:
        """These ports are bound by the program now."""
        if program.container is None or program.engine is None:
            return
        wanted = sorted({port for port in bound if program.container.opens(port, "udp")})[:_MOST]
        sockets = self._sockets.pop(program, {})
        for port in sockets.keys() - wanted:
            self._poller.forget(sockets[port].fileno())
            sockets.pop(port).close()
            self._flows.port_closed(program.id, port)
        for port in wanted - sockets.keys():
            try:
                sock = sockets[port] = _bound(program.engine, port)
            except OSError as error:
                log.error("UDP port %d of %s is not open at its engine's address: %s", port, program.name, error)
            else:
                self._poller.watch(sock.fileno(), select.EPOLLIN, partial(self._arrived, program, sock, port))
        if sockets:
            self._sockets[program] = sockets

    def _arrived(self, program: Program, sock: socket.socket, port: int, _events: int) -> None:
        assert program.identity is not None
        own = program.identity.source4[len(MAPPED) :]
        for _ in range(_AT_ONCE):
            try:
                payload, address = sock.recvfrom(1 << 16)
            except OSError:
                return
            client = socket.inet_aton(address[0])
            # Nobody outside may pass for a program; and an answer to port 53 would be taken for a DNS question.
            if is_loopback(MAPPED + client) or self._is_virtual(MAPPED + client) or address[1] == _DNS_PORT:
                continue
            key, now = own + client + struct.pack("!HH", port, address[1]), time.monotonic()
            if self._flows.find(program.id, key, now) is None:
                row = program.row(port, MAPPED + own)
                if not self._outcomes.admit_outsider(MAPPED + client, [row], per_datagram=True):
                    continue
                # Under an owner of their own: a flood of them must not push the program's own conversations out.
                flow = self._flows.begin(("outside", program.id), now)
                flow.allowed = outsider(MAPPED + client), program, port
                self._flows.lead(flow, program.id, key, Outsider(sock, address))
            packet = packets.udp(client, address[1], own, port, payload, summed=False)
            if packet is not None:
                self._write(program, packet, packets.unsummed(packet))


def _bound(engine: socket.socket, port: int) -> socket.socket:
    with other_namespace.of_socket(engine.fileno()):
        sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    try:
        sock.bind(("0.0.0.0", port))
    except OSError:
        sock.close()
        raise
    return sock
