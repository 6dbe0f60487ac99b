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
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from appswitch.linux.event_loop import EventLoop
from appswitch.model.address import MAPPED, is_loopback
from appswitch.model.policy.party import outsider
from appswitch.model.routing.egress import Virtual
from appswitch.model.service import UDP
from appswitch.relay import packets
from appswitch.relay.conntrack import FlowParties, FlowTable, Hop, UdpFlow
from appswitch.relay.kept_sockets import PREFIX, KeptSockets
from appswitch.relay.packets import FourTuple
from appswitch.relay.program import RelayProgram
from appswitch.relay.resumption import BY_ENGINE, SavedFlows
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


@dataclass(eq=False)
class EnginePorts:
    _loop: EventLoop
    _table: Table
    _outcomes: Outcomes
    _flows: FlowTable
    _virtual_range: Virtual
    _kept: KeptSockets
    _saved: SavedFlows
    _release_port: Callable[[int, int], None]  # closes the relay's other sockets at a sandbox id and port
    _sockets: dict[RelayProgram, dict[int, socket.socket]] = field(default_factory=dict)

    def reconcile(self, program: RelayProgram, bound: Iterable[int]) -> None:
        """Open and close sockets to match the ports that the program has bound now."""
        if program.container is None or program.engine_socket is None or program.identity is None:
            return
        tags = program.identity.tags
        wanted = sorted({port for port in bound if program.container.is_port_open(port, "udp", tags)})[:_MAX_PORTS]
        sockets = self._sockets.pop(program, {})
        for port in sockets.keys() - wanted:
            self._loop.forget(sockets[port].fileno())
            self._kept.close(_key(program, port), sockets.pop(port), program.sandbox_id)
            self._flows.port_closed(program.id, port)
        for port in wanted - sockets.keys():
            self._release_port(program.sandbox_id, port)
            try:
                sock = sockets[port] = self._open(program, port)
            except OSError as error:
                log.error("UDP port %d of %s is not open at its engine's address: %s", port, program.name, error)
            else:
                self._loop.watch(sock.fileno(), select.EPOLLIN, partial(self._on_readable, program, sock, port))
        if sockets:
            self._sockets[program] = sockets

    def _open(self, program: RelayProgram, port: int) -> socket.socket:
        """Return the previous relay process's socket at this port of the sandbox, or bind one. Raises OSError."""
        if inherited := self._kept.take(_key(program, port)):
            sock = socket.socket(fileno=inherited[0])
            sock.setblocking(False)
            return sock
        with program.outer_network():
            sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        try:
            sock.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
            self._kept.bind(sock, port, program.sandbox_id)
        except OSError:
            sock.close()
            raise
        self._kept.keep(_key(program, port), sock.fileno())
        return sock

    def resume(self, program: RelayProgram, port: int, address: tuple[str, int], engine_address: bytes) -> None:
        """Reopen the conversation of a client at `address` after a restart, if policy still allows it."""
        sock, client = self._sockets.get(program, {}).get(port), socket.inet_aton(address[0])
        if sock is not None and (local_address := program.receiving_address(client, address[1], engine_address, port)):
            peer = EnginePeer(sock, address, engine_address, local_address)
            self._admit(program, peer, port, client + struct.pack("!HH", port, address[1]), time.monotonic())

    def begin(self, program: RelayProgram, sent: FourTuple, now: float) -> Hop | None:
        """Start a conversation that the program sends from one of these ports. Return None for any other port."""
        sock = self._sockets.get(program, {}).get(sent.source_port)
        if sock is None or len(sent.source) != 4:
            return None
        flow, key = self._flows.create(program.id, now), sent.key()
        peer = EnginePeer(sock, (packets.text(sent.destination), sent.port), _UNSPECIFIED, sent.source)
        # The peer's reply may arrive at any address of the sandbox.
        self._add_hops(flow, program, peer, key[4:], set(program.engine_addresses) - {sent.source})
        return self._flows.add_hop(flow, program.id, key, peer)

    def _add_hops(
        self, flow: UdpFlow, program: RelayProgram, peer: EnginePeer, key_tail: bytes, sources: set[bytes]
    ) -> None:
        """Add a hop to the peer for each IPv4 source address. `key_tail` is the peer's address and both ports."""
        for source in sources:
            if len(source) == 4:
                self._flows.add_hop(flow, program.id, source + key_tail, peer)

    def _on_readable(self, program: RelayProgram, sock: socket.socket, port: int, _events: int) -> None:
        for _ in range(_READS_PER_EVENT):
            try:
                payload, ancillary, _, address = sock.recvmsg(1 << 16, socket.CMSG_SPACE(_PKTINFO.size))
            except OSError:
                return
            client, client_port = socket.inet_aton(address[0]), address[1]
            _, _, pktinfo = ancillary[0]
            _, engine_address, _ = _PKTINFO.unpack(pktinfo)
            # The program's reply to port 53 would be treated as a DNS query.
            if self._is_forged(program, MAPPED + client) or client_port == _DNS_PORT:
                continue
            key_tail, now = client + struct.pack("!HH", port, client_port), time.monotonic()
            hop = self._flows.find(program.id, engine_address + key_tail, now)
            known = None if hop is None else hop.to
            if isinstance(known, EnginePeer) and known.engine_address in (engine_address, _UNSPECIFIED):
                local_address = known.local_address
            elif receiving := program.receiving_address(client, client_port, engine_address, port):
                local_address = receiving
                # If the program already has a direct conversation with this client, its replies use that one.
                if hop is None or isinstance(known, EnginePeer):
                    peer = EnginePeer(sock, address, engine_address, local_address)
                    if not self._admit(program, peer, port, key_tail, now):
                        continue
            else:
                continue
            packet = packets.udp(client, client_port, local_address, port, payload, with_checksum=False)
            if packet is not None:
                program.write(packet, packets.deferred_checksum(packet))

    def _is_forged(self, program: RelayProgram, client: bytes) -> bool:
        """Return whether an outside sender uses a program's address, or a loopback one.

        An engine's network may overlap the virtual range, so its own addresses are accepted.
        """
        _, is_programs_address = self._table.lookup(client, 0, UDP)
        if is_programs_address or is_loopback(client):
            return True
        return client in self._virtual_range and not (
            any(each.is_on_link(client) for each in program.attachments) or self._table.sandboxes.at(client, None)
        )

    def _admit(self, program: RelayProgram, peer: EnginePeer, port: int, key_tail: bytes, now: float) -> bool:
        """Start the conversation if policy allows it. Another container is checked by its identity."""
        client = MAPPED + socket.inet_aton(peer.address[0])
        sandbox = self._table.sandboxes.at(client, self._table.sandboxes.of(program.container))
        party = outsider(client) if sandbox is None else sandbox.party(self._table.policy.access())
        if not self._outcomes.admit(party, [program.service_row(port, MAPPED + peer.local_address)], per_datagram=True):
            return False
        # A separate owner, so that a flood from outside cannot evict the program's own conversations.
        flow = self._flows.create(("outside", program.id), now)
        flow.parties, flow.at_engine_address = FlowParties(sandbox or party, program, port), True
        self._add_hops(flow, program, peer, key_tail, {peer.engine_address, *program.reply_sources(peer.local_address)})
        details = port, peer.address, peer.engine_address
        self._saved.save(flow, BY_ENGINE, program.id, peer.engine_address + key_tail, 0, details)
        return True


def _key(program: RelayProgram, port: int) -> str:
    return f"{PREFIX}engine/{program.id}/{port}"
