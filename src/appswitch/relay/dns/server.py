"""Receives programs' DNS queries, and sends the answers back the same way.

A query comes as a packet on the program's device, at a socket on its loopback, or on a stream (`streams.py`).
"""

import os
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from appswitch.dns import message as dns
from appswitch.dns.admission import QUERIES_PER_TURN
from appswitch.dns.forward import PortClosed, Stats
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Callback
from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model.address import is_link_local6, pack
from appswitch.relay.dns import streams
from appswitch.relay.dns.backlog import QueryBacklog
from appswitch.relay.dns.queries import DnsQueries
from appswitch.relay.dns.query import Deliver
from appswitch.relay.dns.repeats import DnsRepeats
from appswitch.relay.dns.retransmissions import Retransmissions
from appswitch.relay.packets import packets
from appswitch.relay.program import RelayProgram
from appswitch.relay.recovery.open_queries import OpenQueries
from appswitch.relay.shared_devices import SharedDevices
from appswitch.relay.socket_queue import watch_socket
from appswitch.table.outside.dns_servers import STUB_RESOLVER, DnsInterception
from appswitch.table.store import Table


class DnsServer:
    def __init__(
        self,
        loop: EventLoop,
        table: Table,
        stats: Stats,
        programs: SharedDevices,
        queries: DnsQueries,
        interception: DnsInterception,
        run_dir: str,
        forward: Callable[[RelayProgram, packets.Packet], object],
    ) -> None:
        """`forward` routes a datagram. Raises OSError if the socket for streams cannot be created in `run_dir`."""
        self._forward = forward
        self._loop = loop
        self._stats = stats
        self._programs = programs
        self._queries = queries
        self._interception = interception
        path = os.path.join(run_dir, streams.SOCKET_NAME)
        self._streams = streams.DnsStreams(loop, path, self._resolve_stream, self._has_moved)
        self.repeats = DnsRepeats(loop, table, stats, queries)
        self.open_queries = OpenQueries(run_dir)
        self._retransmissions = Retransmissions()
        self._socket_addresses: dict[socket.socket, bytes] = {}
        self.backlog = QueryBacklog(loop, stats, self._resolve_postponed, queries.resolver_file.extend_timeout)

    def attach(self, program: RelayProgram) -> None:
        for sock in program.dns_sockets:
            self._socket_addresses[sock] = pack(sock.getsockname()[0])
            watch_socket(self._loop, self._stats, sock, partial(self._on_socket, program, sock))
        self.on_allow_list(program)

    def on_allow_list(self, program: RelayProgram) -> None:
        """Call this when a program's allow list has changed."""
        self._queries.recording.record_hosts_entries(program)

    def detach(self, program: RelayProgram) -> None:
        self.forget_answers()
        self.repeats.detach(program)
        self.backlog.forget(program)
        for sock in program.dns_sockets:
            self._socket_addresses.pop(sock, None)
            self._loop.forget(sock.fileno())

    def forget_answers(self) -> None:
        """Empty the caches that are kept for each asker. Call this when a program has changed or ended."""
        self._queries.recent.clear()

    def close(self) -> None:
        self._streams.close()
        self.repeats.close()

    def answers_at(self, program: RelayProgram, address: bytes) -> bool:
        """Return whether the relay answers at an address. A program without an identity can reach nobody else."""
        is_restricted = program.enforces_allow_list or program.egress == "deny"
        return program.identity is None or self._interception.applies(
            program.identity, program.container, address, direct_dns=program.direct_dns, is_restricted=is_restricted
        )

    # ---- Queries on a device ----

    def on_packet(self, program: RelayProgram, packet: packets.Packet) -> None:
        """Answer the queries in a packet, which may be a batch of several."""
        for query in packet.payloads:
            if self.resolve_packet(program, packet, query):
                self.repeats.remember(program, packet)

    def _resolve_postponed(self, program: RelayProgram, packet: packets.Packet, on_done: Callback) -> None:
        [query] = packet.payloads
        self.on_packet(program, packet)
        self._retransmissions.when_answered(_origin(program, packet, query), on_done)

    def resolve_packet(self, program: RelayProgram, packet: packets.Packet, query: bytes) -> bytes | None:
        """Answer a query that came by the device, now or later. Return the answer if it may be cached."""
        server = packets.table_form(packet.destination)
        if (answer := self._queries.reuse(query, program, server)) is not None:
            _deliver_to_device(program, packet, answer)
            return answer
        origin = _origin(program, packet, query)
        return self._resolve_datagram(program, query, server, origin, partial(_deliver_to_device, program, packet))

    def _resolve_datagram(
        self, program: RelayProgram, query: bytes, server: bytes | None, origin: tuple[Any, ...], deliver: Deliver
    ) -> bytes | None:
        """Resolve a query that no cache answers. `origin` has all that the next relay would need to answer it."""
        if self._retransmissions.join(origin):
            return None
        resolve = partial(self._queries.resolve, query, program.id, program, server, over_tcp=False)
        return self.open_queries.track(origin, self._retransmissions.add(origin, deliver), resolve)

    # ---- Queries at a socket, and on a stream ----

    def _on_socket(self, program: RelayProgram, sock: socket.socket, _events: int) -> None:
        for _ in range(QUERIES_PER_TURN):
            try:
                query, client = sock.recvfrom(dns.MAX_SIZE, socket.MSG_DONTWAIT)
            except OSError:  # nothing more to read, or an ICMP error because a client did not wait for its answer
                return
            self.resolve_at_socket(program, sock, client, query)

    def resolve_at_socket(self, program: RelayProgram, sock: socket.socket, client: Any, query: bytes) -> None:
        address = self._socket_addresses[sock]
        # The address is part of a stored answer's key, and 127.0.0.1 may become the program's own.
        is_distinct = program.engine_first or (program.container is None and address == STUB_RESOLVER)
        server = address if is_distinct else None
        if (answer := self._queries.reuse(query, program, server)) is not None:
            _deliver_to_socket(sock, client, answer)
            return
        if not self.answers_at(program, address):  # a program that shares its localhost serves DNS
            sent = packets.FourTuple(packets.packed(pack(client[0])), client[1], packets.packed(address), DNS_PORT)
            if (packet := packets.datagram_packet(sent, query)) is not None:
                self._forward(program, packet)
            return
        origin = program.id, query, program.dns_sockets.index(sock), client
        self._resolve_datagram(program, query, server, origin, partial(_deliver_to_socket, sock, client))

    def _has_moved(self, program: int, server: bytes) -> bool:
        owner = self._programs.owner_for(program)
        return owner is not None and not self.answers_at(owner, server)

    def _resolve_stream(self, query: bytes, program: int, server: bytes | None, deliver: Deliver) -> None:
        owner = self._programs.owner_for(program)
        if owner is not None and (answer := self._queries.reuse(query, owner, server, over_tcp=True)) is not None:
            deliver(answer)
            return
        self._queries.resolve(query, owner.id if owner else program, owner, server, over_tcp=True, deliver=deliver)


def is_own_server(program: RelayProgram, packet: packets.Packet) -> bool:
    """Return whether a program queries its own virtual IP, or a container on its engine's network any own address."""
    address = packets.table_form(packet.destination)
    if program.identity is not None and address == program.identity.vip:
        return True
    if program.enforces_allow_list and is_link_local6(address):  # it may be a neighbour's
        return False
    return program.engine_first and program.may_send_from(packet.destination)


def _origin(program: RelayProgram, packet: packets.Packet, query: bytes) -> tuple[Any, ...]:
    return program.id, query, None, packet.four_tuple


def _deliver_to_device(program: RelayProgram, query: packets.Packet, answer: bytes | None) -> None:
    """Send a DNS answer to the program, truncated if it is too long for a datagram."""
    if answer is None:
        return
    if isinstance(answer, PortClosed) and program.has_engine_names:  # it has chosen the server itself
        program.refuse(query, packets.Reason.PORT)
        return
    if reply := packets.udp_reply(query, answer) or packets.udp_reply(query, dns.truncated(answer)):
        program.write(reply)


def _deliver_to_socket(sock: socket.socket, client: Any, answer: bytes | None) -> None:
    if answer is not None:
        with suppress(OSError):  # the buffer is full, or the program has ended and the socket is closed
            sock.sendto(answer, socket.MSG_DONTWAIT, client)
