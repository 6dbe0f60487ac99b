"""Receives UDP that arrives for a container over its engine's network (Docker's bridge, for example).

The program runs in a namespace of its own, so the relay binds the same ports in the engine's namespace (the engine
namespace), and forwards between the two. A hop is a conntrack entry for one direction, keyed by addresses and ports.
"""

import logging
import resource
import socket
import struct
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Any, NamedTuple

from appswitch.dns.forward import Stats
from appswitch.features.containers.relay.loopback_clients import LoopbackClients
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.sockets import ip_header
from appswitch.linux.sockets.sockopt import DNS_PORT, IP_PKTINFO
from appswitch.model.address import is_any, is_loopback, is_v4
from appswitch.model.containers.detours import comes_by_detour
from appswitch.model.policy.party import outsider
from appswitch.model.routing.egress import Virtual
from appswitch.model.routing.route import takes_range_as_outside
from appswitch.model.service import UDP
from appswitch.relay.packets import packets
from appswitch.relay.packets.packets import FourTuple, table_form
from appswitch.relay.program import RelayProgram, Socket
from appswitch.relay.recovery.kept_sockets import PREFIX, KeptSockets
from appswitch.relay.recovery.resumption import BY_ENGINE, SavedFlows
from appswitch.relay.socket_queue import watch_socket
from appswitch.relay.udp.conntrack import FlowParties, FlowTable, Hop, UdpFlow
from appswitch.table.store import Table
from appswitch.table.telemetry.outcomes import Outcomes

log = logging.getLogger("appswitch.relay")

#: The limit on one program's sockets. They may also take no more than a quarter of the relay's descriptors. Further
#: ports receive nothing from the engine's network.
_MAX_SOCKETS = 32768
#: How many datagrams of one port are read before others are served.
_READS_PER_EVENT = 64
#: struct in_pktinfo: the interface index, the local address, and the header's destination address.
_PKTINFO = struct.Struct("=I4s4s")
#: struct in6_pktinfo: the address and the interface index.
_PKTINFO6 = struct.Struct("=16s4x")
_CONTROL_SIZE = socket.CMSG_SPACE(_PKTINFO6.size) + ip_header.CONTROL_SIZE
_ANY4 = bytes(4)
_ANY6 = bytes(16)
_LOOPBACK4 = socket.inet_aton("127.0.0.1")

#: A packed address and a port to bind in the engine namespace.
Binding = tuple[bytes, int]


def bindings(served: Collection[Socket], is_open: Callable[[int], bool], *, ipv6: bool) -> list[Binding]:
    """Return what to bind in the engine namespace for a program's sockets, lowest ports first.

    An open port gets the wildcard. A DNS server also gets loopback, where Docker's own server may forward to it.
    """
    wanted = set()
    for sock in served:
        if is_open(sock.port) and not is_loopback(sock.address):
            if is_v4(sock.address) or sock.dual:
                wanted.add((_ANY4, sock.port))
            if ipv6 and not is_v4(sock.address):
                wanted.add((_ANY6, sock.port))
    if (_ANY4, DNS_PORT) not in wanted:
        servers = [sock.address for sock in served if sock.port == DNS_PORT and (is_v4(sock.address) or sock.dual)]
        wanted |= {(_LOOPBACK4, DNS_PORT) for address in servers if is_any(address)}
        wanted |= {(packets.packed(address), DNS_PORT) for address in servers if is_loopback(address)}
    return sorted(wanted, key=lambda binding: binding[::-1])


class EnginePeer(NamedTuple):
    """A peer that sends to `engine_address` (zeros if unknown), which the program receives at `local_address`."""

    sock: socket.socket
    address: tuple[str, int]
    engine_address: bytes
    local_address: bytes

    def send(
        self, payloads: Iterable[bytes], traffic_class: int = 0, hop_limit: int = ip_header.DEFAULT_HOP_LIMIT
    ) -> None:
        """Send the program's datagrams to the peer, from the address that the peer used."""
        if len(self.engine_address) == 4:
            source = [(int(socket.IPPROTO_IP), IP_PKTINFO, _PKTINFO.pack(0, self.engine_address, _ANY4))]
        else:
            source = [(socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, _PKTINFO6.pack(self.engine_address))]
        control = source + ip_header.control_messages(self.sock, traffic_class, hop_limit)
        with suppress(OSError):  # the buffer is full or the port is closed: drop the datagrams
            for payload in payloads:
                self.sock.sendmsg([payload], control, 0, self.address)


@dataclass(eq=False)
class EnginePorts:
    _loop: EventLoop
    _stats: Stats
    _table: Table
    _outcomes: Outcomes
    _flows: FlowTable
    _virtual_range: Virtual
    _kept: KeptSockets
    _saved: SavedFlows
    _release_port: Callable[[int, int], None]  # closes the relay's other sockets at an engine namespace id and port
    _sockets: dict[RelayProgram, dict[Binding, socket.socket]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self._loopback_clients = LoopbackClients(self._loop)

    def reconcile(self, program: RelayProgram, served: Collection[Socket], connected: Collection[Socket] = ()) -> None:
        """Open and close sockets to match the ports that the program has bound now.

        A `connected` socket opens no port, but keeps one open, because a server may connect to its first client.
        """
        if (is_open := self._port_filter(program)) is None:
            return
        wanted = bindings(served, is_open, ipv6=_has_ipv6(program))
        # Connecting sets a socket's address, so only the port tells which bindings it had.
        for binding in {(address, sock.port) for sock in connected for address in (_ANY4, _ANY6)} - set(wanted):
            was_open = binding in self._sockets.get(program, ()) or self._kept.is_inherited(_key(program, binding))
            if was_open and is_open(binding[1]):
                wanted.append(binding)
        if len(wanted) > (limit := _max_sockets()):
            log.warning("%s has too many UDP ports: only the lowest %d are open at its address", program.name, limit)
            del wanted[limit:]
        self._set_bindings(program, wanted)

    def add(self, program: RelayProgram, sock: Socket) -> None:
        """Open the port of a socket that the program has just bound. The cost does not depend on its other ports."""
        if (is_open := self._port_filter(program)) is None:
            return
        for binding in bindings([sock], is_open, ipv6=_has_ipv6(program)):
            sockets = self._sockets.get(program, {})
            if binding not in sockets and len(sockets) < _max_sockets():
                with suppress(OSError):  # the next `reconcile` resolves a conflict, or reports the error
                    self._add_binding(program, binding)

    def _port_filter(self, program: RelayProgram) -> Callable[[int], bool] | None:
        """Return a function that says whether a port is open at the engine's address. None if there is no engine."""
        if program.container is None or program.engine_socket is None or program.identity is None:
            return None
        tags = program.identity.tags
        container = program.container
        own = self._table.engine_namespaces.of(program.container)
        return lambda port: container.is_port_open(port, "udp", tags) or bool(own and own.open_to_members)

    def reopen(self, program: RelayProgram) -> None:
        """Replace the program's sockets with new ones at the same ports."""
        wanted = list(self._sockets.get(program, ()))
        self._set_bindings(program, [])
        self._set_bindings(program, wanted)

    def _set_bindings(self, program: RelayProgram, wanted: list[Binding]) -> None:
        sockets = self._sockets.pop(program, {})
        if unwanted := sockets.keys() - wanted:
            self._loopback_clients.detach(program)
        for binding in unwanted:
            self._loop.forget(sockets[binding].fileno())
            self._kept.close(_key(program, binding), sockets.pop(binding), program.namespace_id)
            self._flows.port_closed(program.id, binding[1])
        if sockets:
            self._sockets[program] = sockets
        for binding in wanted - sockets.keys():
            try:
                self._add_binding(program, binding)
            except OSError as error:
                log.error("UDP port %d of %s is not open at its engine's address: %s", binding[1], program.name, error)

    def _add_binding(self, program: RelayProgram, binding: Binding) -> None:
        """Receive at one more address and port of the engine namespace. Raises OSError."""
        self._release_port(program.namespace_id, port := binding[1])
        sock = self._open(program, binding)
        ip_header.receive_traffic_class(sock)
        self._sockets.setdefault(program, {})[binding] = sock
        watch_socket(self._loop, self._stats, sock, partial(self._on_readable, program, sock, port))

    def socket_at(self, program: RelayProgram, port: int, size: int = 4) -> socket.socket | None:
        """Return the engine namespace's socket for a port of the program, for addresses of `size` bytes."""
        return self._sockets.get(program, {}).get((bytes(size), port))

    def _open(self, program: RelayProgram, binding: Binding) -> socket.socket:
        """Return the previous relay's socket at this port of the engine namespace, or bind one. Raises OSError."""
        if inherited := self._kept.take(_key(program, binding)):
            sock = socket.socket(fileno=inherited[0])
            sock.setblocking(False)
            return sock
        address, port = binding
        family = socket.AF_INET if len(address) == 4 else socket.AF_INET6
        sock = program.open_outside(partial(socket.socket, family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK), port)
        try:
            if family == socket.AF_INET:
                sock.setsockopt(socket.IPPROTO_IP, IP_PKTINFO, 1)
            else:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
            self._kept.bind(sock, port, program.namespace_id, packets.text(address))
        except OSError:
            sock.close()
            raise
        self._kept.keep(_key(program, binding), sock.fileno())
        return sock

    def resume(self, program: RelayProgram, port: int, address: tuple[str, int], engine_address: bytes) -> None:
        """Reopen the conversation of a client at `address` after a restart, if policy still allows it."""
        sock = self.socket_at(program, port, len(engine_address))
        client = _packed(address[0])
        if sock is not None and (local_address := program.receiving_address(client, address[1], engine_address, port)):
            peer = EnginePeer(sock, address, engine_address, local_address)
            self._admit(program, peer, port, client + struct.pack("!HH", port, address[1]), time.monotonic())

    def begin(self, program: RelayProgram, sent: FourTuple, now: float) -> Hop | None:
        """Start a conversation that the program sends from one of these ports. Return None for any other port."""
        if (sock := self.socket_at(program, sent.source_port, size := len(sent.source))) is None:
            return None
        flow = self._flows.create(program.id, now)
        key = sent.key()
        peer = EnginePeer(sock, (packets.text(sent.destination), sent.port), bytes(size), sent.source)
        # The peer's reply may arrive at any address of the engine namespace.
        self._add_hops(flow, program, peer, key[size:], set(program.engine_addresses) - {sent.source})
        return self._flows.add_hop(flow, program.id, key, peer)

    def _add_hops(
        self, flow: UdpFlow, program: RelayProgram, peer: EnginePeer, key_tail: bytes, sources: set[bytes]
    ) -> None:
        """Add a hop to the peer for each source of its family. `key_tail` is the peer's address and both ports."""
        for source in sources:
            if len(source) == len(peer.engine_address):
                self._flows.add_hop(flow, program.id, source + key_tail, peer)

    def _on_readable(self, program: RelayProgram, sock: socket.socket, port: int, _events: int) -> None:
        for _ in range(_READS_PER_EVENT):
            try:
                payload, ancillary, _, address = sock.recvmsg(1 << 16, _CONTROL_SIZE)
            except OSError:
                return
            client = _packed(address[0])
            client_port = address[1]
            address = address[:2]
            engine_address, destination = _destination(ancillary)
            if is_loopback(table_form(client)) and is_loopback(table_form(destination)):
                reply = EnginePeer(sock, address, destination, destination).send
                self._loopback_clients.forward(program, address, (destination, port), payload, reply)
                continue
            # The program's reply to port 53 would be treated as a DNS query.
            if self._is_forged(program, table_form(client)) or (client_port == DNS_PORT and not program.direct_dns):
                continue
            is_to_group = program.has_multicast and destination != engine_address
            if is_to_group and client in program.engine_addresses:  # its own namespace has delivered that
                continue
            if len(client) == 16 and engine_address not in program.engine_addresses:  # link-local or multicast
                continue
            key_tail = client + struct.pack("!HH", port, client_port)
            now = time.monotonic()
            hop = self._flows.find(program.id, engine_address + key_tail, now)
            known = None if hop is None else hop.to
            if isinstance(known, EnginePeer) and known.engine_address in (engine_address, _ANY4, _ANY6):
                local_address = known.local_address
            elif receiving := (
                engine_address if is_to_group else program.receiving_address(client, client_port, engine_address, port)
            ):
                local_address = receiving
                # If the program already has a direct conversation with this client, its replies use that one.
                if hop is None or isinstance(known, EnginePeer):
                    peer = EnginePeer(sock, address, engine_address, local_address)
                    if not self._admit(program, peer, port, key_tail, now):
                        continue
            else:
                continue
            to = destination if is_to_group else local_address
            tos = ip_header.traffic_class_in(ancillary)
            if (packet := packets.udp(client, client_port, to, port, payload, tos, with_checksum=False)) is not None:
                program.write(packet, packets.deferred_checksum(packet), program.further_macs.get(local_address, b""))

    def _is_forged(self, program: RelayProgram, client: bytes) -> bool:
        """Return whether an outside sender uses a program's address, or a loopback one.

        An engine's network may overlap the virtual range, so its own addresses are accepted. A container without keys
        accepts all of the range that no name holds.
        """
        _, is_programs_address = self._table.lookup(client, 0, UDP, program.identity)
        if is_programs_address or is_loopback(client) or self._table.reservations.at(client) is not None:
            return True
        if takes_range_as_outside(program.container, client):
            return False
        return client in self._virtual_range and not (
            any(each.is_on_link(client) for each in program.attachments)
            or self._table.engine_namespaces.at(client, None)
        )

    def _admit(self, program: RelayProgram, peer: EnginePeer, port: int, key_tail: bytes, now: float) -> bool:
        """Start the conversation if policy allows it. Another container is checked by its identity."""
        client = table_form(_packed(peer.address[0]))
        own = self._table.engine_namespaces.of(program.container)
        container = program.container
        engine_namespace = self._table.engine_namespaces.at(client, own)
        is_open = container is not None and container.is_port_open(port, "udp", program.caller.identity.tags)
        if not (is_open or is_loopback(client) or comes_by_detour(engine_namespace, own)):
            return False
        party = outsider(client) if engine_namespace is None else engine_namespace.party(self._table.policy.access())
        row = program.service_row(port, table_form(peer.local_address))
        if not self._outcomes.admit(party, [row], per_datagram=True):
            return False
        # A separate owner, so that a flood from outside cannot evict the program's own conversations.
        flow = self._flows.create(("outside", program.id), now)
        flow.unconfirmed_at = inf
        flow.parties = FlowParties(engine_namespace or party, program, port)
        flow.at_engine_address = True
        self._add_hops(flow, program, peer, key_tail, {peer.engine_address, *program.reply_sources(peer.local_address)})
        details = port, peer.address, peer.engine_address
        self._saved.save(flow, BY_ENGINE, program.id, peer.engine_address + key_tail, 0, details)
        return True


def _max_sockets() -> int:
    return min(_MAX_SOCKETS, resource.getrlimit(resource.RLIMIT_NOFILE)[1] // 4)


def _has_ipv6(program: RelayProgram) -> bool:
    return any(len(each) == 16 for each in program.engine_addresses)


def _packed(host: str) -> bytes:
    return socket.inet_pton(socket.AF_INET6 if ":" in host else socket.AF_INET, host)


def _destination(ancillary: list[Any]) -> tuple[bytes, bytes]:
    """Return a datagram's local address, and the destination in its header, which differs for a group or broadcast."""
    level, _, pktinfo = ancillary[0]
    return _PKTINFO.unpack(pktinfo)[1:] if level == socket.IPPROTO_IP else _PKTINFO6.unpack(pktinfo) * 2


def _key(program: RelayProgram, binding: Binding) -> str:
    address, port = binding
    return f"{PREFIX}engine/{program.id}/{port}" + ("" if address == _ANY4 else f"/{address.hex()}")
