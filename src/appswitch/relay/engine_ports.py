"""Receives UDP that arrives for a container over its engine's network (Docker's bridge, for example). IPv4 only.

The program runs in a namespace of its own, so the relay binds the same ports in the engine's namespace (the sandbox),
and forwards between the two. A hop is a conntrack entry for one direction, keyed by addresses and ports.
"""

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
from appswitch.relay.conntrack import FlowTable, Hop, UdpFlow
from appswitch.relay.packets import Packet
from appswitch.relay.program import PacketWriter, RelayProgram
from appswitch.table.outcomes import Outcomes
from appswitch.table.store import Table

log = logging.getLogger("appswitch.relay")

#: The limit on one program's ports, and how many datagrams of one port are read before others are served.
_MAX_PORTS, _READS_PER_EVENT = 256, 64
_DNS_PORT = 53
_IP_PKTINFO = 8
#: struct in_pktinfo: the interface index, the local address, and the header's destination address.
_PKTINFO = struct.Struct("=I4s4s")
_UNSPECIFIED = bytes(4)


class EnginePeer(NamedTuple):
    """A peer that sends to `engine_address` (zeros if unknown), which the program receives at `local_address`."""

    sock: socket.socket
    address: tuple[str, int]
    engine_address: bytes
    local_address: bytes

    def send(self, payloads: Iterable[bytes]) -> None:
        """Send the program's datagrams to the peer, from the address that the peer used."""
        source = [(socket.IPPROTO_IP, _IP_PKTINFO, _PKTINFO.pack(0, self.engine_address, _UNSPECIFIED))]
        with suppress(OSError):  # the buffer is full or the port is closed: drop the datagrams
            for payload in payloads:
                self.sock.sendmsg([payload], source, 0, self.address)


class EnginePorts:
    """The relay's sockets in the sandboxes. `release` makes its egress sockets give up a port of a sandbox."""

    def __init__(
        self,
        loop: EventLoop,
        table: Table,
        outcomes: Outcomes,
        flows: FlowTable,
        write: PacketWriter,
        virtual: Virtual,
        release: Callable[[int, int], None],
    ) -> None:
        self._loop, self._table, self._flows, self._write = loop, table, flows, write
        self._outcomes, self._virtual, self._release = outcomes, virtual, release
        self._sockets: dict[RelayProgram, dict[int, socket.socket]] = {}

    def reconcile(self, program: RelayProgram, bound: Iterable[int]) -> None:
        """Open and close sockets to match the ports that the program has bound now."""
        if program.container is None or program.engine is None or program.identity is None:
            return
        tags = program.identity.tags
        wanted = sorted({port for port in bound if program.container.is_port_open(port, "udp", tags)})[:_MAX_PORTS]
        sockets = self._sockets.pop(program, {})
        for port in sockets.keys() - wanted:
            self._loop.forget(sockets[port].fileno())
            sockets.pop(port).close()
            self._flows.port_closed(program.id, port)
        for port in wanted - sockets.keys():
            self._release(program.sandbox, port)
            try:
                sock = sockets[port] = _bind(program.engine, port)
            except OSError as error:
                log.error("UDP port %d of %s is not open at its engine's address: %s", port, program.name, error)
            else:
                self._loop.watch(sock.fileno(), select.EPOLLIN, partial(self._on_readable, program, sock, port))
        if sockets:
            self._sockets[program] = sockets

    def begin(self, program: RelayProgram, packet: Packet, key: bytes, now: float) -> Hop | None:
        """Start a conversation that the program sends from one of these ports. Return None for any other port."""
        source_port, port = struct.unpack_from("!HH", packet.raw, packet.l4_offset)
        sock = self._sockets.get(program, {}).get(source_port)
        if sock is None or len(packet.source) != 4:
            return None
        flow = self._flows.create(program.id, now)
        peer = EnginePeer(sock, (packets.text(packet.destination), port), _UNSPECIFIED, packet.source)
        # The peer's reply may arrive at any address of the sandbox.
        self._add_hops(
            flow, program, peer, key[4:], {address for address in program.engine_addresses if address != packet.source}
        )
        return self._flows.add_hop(flow, program.id, key, peer)

    def _add_hops(
        self, flow: UdpFlow, program: RelayProgram, peer: EnginePeer, key_tail: bytes, sources: set[bytes]
    ) -> None:
        """Add a hop to the peer for each IPv4 source address. `key_tail` is the key without that address."""
        for source in sources:
            if len(source) == 4:
                self._flows.add_hop(flow, program.id, source + key_tail, peer)

    def _on_readable(self, program: RelayProgram, sock: socket.socket, port: int, _events: int) -> None:
        for _ in range(_READS_PER_EVENT):
            try:
                payload, ancillary, _, address = sock.recvmsg(1 << 16, socket.CMSG_SPACE(_PKTINFO.size))
            except OSError:
                return
            client, engine_address = socket.inet_aton(address[0]), _PKTINFO.unpack(ancillary[0][2])[1]
            # The program's reply to port 53 would be treated as a DNS query.
            if self._is_forged(program, MAPPED + client) or address[1] == _DNS_PORT:
                continue
            key_tail, now = client + struct.pack("!HH", port, address[1]), time.monotonic()
            hop = self._flows.find(program.id, engine_address + key_tail, now)
            if (
                hop is not None
                and isinstance(hop.to, EnginePeer)
                and hop.to.engine_address in (engine_address, _UNSPECIFIED)
            ):
                local_address = hop.to.local_address
            else:
                local_address = program.receives_at(client, address[1], engine_address, port)
                # If the program already has a direct conversation with this client, its replies use that one.
                is_new = hop is None or isinstance(hop.to, EnginePeer)
                if not local_address or (
                    is_new
                    and not self._admit(
                        program, EnginePeer(sock, address, engine_address, local_address), key_tail, now
                    )
                ):
                    continue
            packet = packets.udp(client, address[1], local_address, port, payload, with_checksum=False)
            if packet is not None:
                self._write(program, packet, packets.deferred_checksum(packet))

    def _is_forged(self, program: RelayProgram, client: bytes) -> bool:
        """Return whether an outside sender uses a program's address, or a loopback one.

        An engine's network may overlap the virtual range, so its own addresses are accepted.
        """
        if is_loopback(client) or self._table.lookup(client, 0, UDP)[1]:
            return True
        return client in self._virtual and not (
            any(each.is_on_link(client) for each in program.attachments) or self._table.sandboxes.at(client, None)
        )

    def _admit(self, program: RelayProgram, peer: EnginePeer, key_tail: bytes, now: float) -> bool:
        """Start the conversation if policy allows it. Another container is checked by its identity."""
        client, port = MAPPED + key_tail[:4], int.from_bytes(key_tail[4:6])
        sandbox = self._table.sandboxes.at(client, self._table.sandboxes.of(program.container))
        party = outsider(client) if sandbox is None else sandbox.party(self._table.policy.access())
        if not self._outcomes.admit(party, [program.row(port, MAPPED + peer.local_address)], per_datagram=True):
            return False
        # A separate owner, so that a flood from outside cannot evict the program's own conversations.
        flow = self._flows.create(("outside", program.id), now)
        flow.allowed, flow.routed = (sandbox or party, program, port), True
        self._add_hops(flow, program, peer, key_tail, {peer.engine_address, *program.reply_sources(peer.local_address)})
        return True


def _bind(engine: socket.socket, port: int) -> socket.socket:
    """Return a UDP socket bound to `port` in the network namespace of the socket `engine`."""
    with other_namespace.of_socket(engine.fileno()):
        sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    try:
        sock.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
        sock.bind(("0.0.0.0", port))
    except OSError:
        sock.close()
        raise
    return sock
