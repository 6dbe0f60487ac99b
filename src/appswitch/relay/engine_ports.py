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

from appswitch.linux import other_namespace
from appswitch.linux.event_loop import EventLoop
from appswitch.model.address import MAPPED, is_loopback
from appswitch.model.policy.party import outsider
from appswitch.model.routing.egress import Virtual
from appswitch.model.service import UDP
from appswitch.relay import packets
from appswitch.relay.conntrack import Flow, Flows, Hop
from appswitch.relay.packets import Packet
from appswitch.relay.program import Program, Write
from appswitch.table.outcomes import Outcomes
from appswitch.table.store import Table

log = logging.getLogger("appswitch.relay")

#: Ports of one program; datagrams of one port before others have their turn.
_MOST, _AT_ONCE = 256, 64
_DNS_PORT = 53
_IP_PKTINFO = 8
#: struct in_pktinfo: the device, the local address, the header's destination.
_PKTINFO = struct.Struct("=I4s4s")
_UNSPECIFIED = bytes(4)


class Outsider(NamedTuple):
    """A peer on the engine's network. `asked`: the address that it sends to, if known. `here`: where that arrives."""

    sock: socket.socket
    address: tuple[str, int]
    asked: bytes
    here: bytes

    def send(self, payloads: Iterable[bytes]) -> None:
        source = [(socket.IPPROTO_IP, _IP_PKTINFO, _PKTINFO.pack(0, self.asked, _UNSPECIFIED))]
        with suppress(OSError):  # no room, or the port is closed: lost
            for payload in payloads:
                self.sock.sendmsg([payload], source, 0, self.address)


class EnginePorts:
    """`release` has the relay's other sockets give up a port of a sandbox's namespace."""

    def __init__(
        self,
        loop: EventLoop,
        table: Table,
        outcomes: Outcomes,
        flows: Flows,
        write: Write,
        virtual: Virtual,
        release: Callable[[int, int], None],
    ) -> None:
        self._loop, self._table, self._flows, self._write = loop, table, flows, write
        self._outcomes, self._virtual, self._release = outcomes, virtual, release
        self._sockets: dict[Program, dict[int, socket.socket]] = {}

    def follow(self, program: Program, bound: Iterable[int]) -> None:
        """These ports are bound by the program now."""
        if program.container is None or program.engine is None or program.identity is None:
            return
        tags = program.identity.tags
        wanted = sorted({port for port in bound if program.container.is_port_open(port, "udp", tags)})[:_MOST]
        sockets = self._sockets.pop(program, {})
        for port in sockets.keys() - wanted:
            self._loop.forget(sockets[port].fileno())
            sockets.pop(port).close()
            self._flows.port_closed(program.id, port)
        for port in wanted - sockets.keys():
            self._release(program.sandbox, port)
            try:
                sock = sockets[port] = _bound(program.engine, port)
            except OSError as error:
                log.error("UDP port %d of %s is not open at its engine's address: %s", port, program.name, error)
            else:
                self._loop.watch(sock.fileno(), select.EPOLLIN, partial(self._arrived, program, sock, port))
        if sockets:
            self._sockets[program] = sockets

    def begin(self, program: Program, packet: Packet, key: bytes, now: float) -> Hop | None:
        """A conversation that the program begins from one of these ports; None if it sends from another."""
        source_port, port = struct.unpack_from("!HH", packet.raw, packet.at)
        sock = self._sockets.get(program, {}).get(source_port)
        if sock is None or len(packet.source) != 4:
            return None
        flow = self._flows.begin(program.id, now)
        peer = Outsider(sock, (packets.text(packet.destination), port), _UNSPECIFIED, packet.source)
        # The peer's answer may arrive at any address of the sandbox.
        self._lead(flow, program, peer, key[4:], {own for own in program.engine_addresses if own != packet.source})
        return self._flows.lead(flow, program.id, key, peer)

    def _lead(self, flow: Flow, program: Program, peer: Outsider, rest: bytes, sources: set[bytes]) -> None:
        for source in sources:
            if len(source) == 4:
                self._flows.lead(flow, program.id, source + rest, peer)

    def _arrived(self, program: Program, sock: socket.socket, port: int, _events: int) -> None:
        for _ in range(_AT_ONCE):
            try:
                payload, notes, _, address = sock.recvmsg(1 << 16, socket.CMSG_SPACE(_PKTINFO.size))
            except OSError:
                return
            client, asked = socket.inet_aton(address[0]), _PKTINFO.unpack(notes[0][2])[1]
            # An answer to port 53 would be taken for a DNS question.
            if self._is_forged(program, MAPPED + client) or address[1] == _DNS_PORT:
                continue
            rest, now = client + struct.pack("!HH", port, address[1]), time.monotonic()
            hop = self._flows.find(program.id, asked + rest, now)
            if hop is not None and isinstance(hop.to, Outsider) and hop.to.asked in (asked, _UNSPECIFIED):
                here = hop.to.here
            else:
                here = program.receives_at(client, address[1], asked, port)
                # The program may already talk with this client directly; it answers that way then.
                is_new = hop is None or isinstance(hop.to, Outsider)
                if not here or (is_new and not self._admit(program, Outsider(sock, address, asked, here), rest, now)):
                    continue
            packet = packets.udp(client, address[1], here, port, payload, summed=False)
            if packet is not None:
                self._write(program, packet, packets.unsummed(packet))

    def _is_forged(self, program: Program, client: bytes) -> bool:
        """Nobody outside may pass for a program. An engine's network may overlap the virtual range, though."""
        if is_loopback(client) or self._table.lookup(client, 0, UDP)[1]:
            return True
        return client in self._virtual and not (
            any(each.is_on_link(client) for each in program.attachments) or self._table.sandboxes.at(client, None)
        )

    def _admit(self, program: Program, peer: Outsider, rest: bytes, now: float) -> bool:
        """Begin the conversation if policy allows it. Another container is judged by its identity."""
        client, port = MAPPED + rest[:4], int.from_bytes(rest[4:6])
        known = self._table.sandboxes.at(client, self._table.sandboxes.of(program.container))
        party = outsider(client) if known is None else known.party(self._table.policy.access())
        if not self._outcomes.admit(party, [program.row(port, MAPPED + peer.here)], per_datagram=True):
            return False
        # Under an owner of their own: a flood of them must not push the program's own conversations out.
        flow = self._flows.begin(("outside", program.id), now)
        flow.allowed, flow.routed = (known or party, program, port), True
        self._lead(flow, program, peer, rest, {peer.asked, *program.answers_from(peer.here)})
        return True


def _bound(engine: socket.socket, port: int) -> socket.socket:
    with other_namespace.of_socket(engine.fileno()):
        sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    try:
        sock.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
        sock.bind(("0.0.0.0", port))
    except OSError:
        sock.close()
        raise
    return sock
