"""Receives programs' DNS queries, and sends the answers back the same way.

A query comes as a packet on the program's device, at a socket on its loopback, or on a stream (`streams.py`).
"""

from __future__ import annotations

import logging
import os
import socket
from collections import Counter
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from appswitch.dns import message as dns
from appswitch.dns.admission import QUERIES_PER_TURN
from appswitch.dns.forward import PortClosed, Stats
from appswitch.linux import features
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.network import device
from appswitch.model.address import is_link_local6, pack
from appswitch.relay.dns import streams
from appswitch.relay.dns.queries import DnsQueries
from appswitch.relay.dns.query import Deliver
from appswitch.relay.dns.replies import MESSAGE_OFFSET, DnsReplyCache
from appswitch.relay.packets import packets
from appswitch.relay.program import RelayProgram
from appswitch.relay.recovery.open_queries import OpenQueries
from appswitch.relay.shared_devices import SharedDevices
from appswitch.relay.socket_queue import watch_socket
from appswitch.table.store import Table

if TYPE_CHECKING:
    from appswitch.relay.dns.hosts_cache import HostsCache
    from appswitch.relay.dns.offload import DnsOffload

#: Cached replies after which a program's lookups move into the kernel. For fewer, that would cost more than it saves.
OFFLOAD_AFTER = 64

log = logging.getLogger("appswitch.relay")


class DnsServer:
    def __init__(
        self, loop: EventLoop, table: Table, stats: Stats, programs: SharedDevices, queries: DnsQueries, run_dir: str
    ) -> None:
        """Raises OSError if the socket for streams cannot be created in `run_dir`."""
        self._loop = loop
        self._table = table
        self._stats = stats
        self._programs = programs
        self._queries = queries
        self._streams = streams.DnsStreams(loop, os.path.join(run_dir, streams.SOCKET_NAME), self._resolve_stream)
        self._reply_cache = DnsReplyCache(table.version)
        self._cache_hits = Counter[int]()  # by program
        self._can_offload = os.geteuid() == 0 and not features.left_out(features.UDP_OFFLOAD)
        self._offload: DnsOffload | None = None
        self._hosts_caches: dict[int, HostsCache] = {}
        self.open_queries = OpenQueries(run_dir)

    def attach(self, program: RelayProgram) -> None:
        for sock in program.dns_sockets:
            watch_socket(self._loop, self._stats, sock, partial(self._on_socket, program, sock))
        self.on_allow_list(program)

    def open_hosts_cache(self, program: RelayProgram, writer: int) -> None:
        """Take ownership of the socket for a program's `--hosts-cache`, until `detach`."""
        from appswitch.relay.dns.hosts_cache import HostsCache  # imported late, because few programs have one

        self._hosts_caches[program.id] = HostsCache(self._loop, self._table, self._queries.views, program, writer)

    def on_allow_list(self, program: RelayProgram) -> None:
        """Call this when a program's allow list has changed."""
        self._queries.recording.record_hosts_entries(program)

    def detach(self, program: RelayProgram) -> None:
        self.forget_answers()
        self._cache_hits.pop(program.id, None)
        if hosts_cache := self._hosts_caches.pop(program.id, None):
            hosts_cache.close()
        if self._offload is not None:
            self._offload.detach(program)
        for sock in program.dns_sockets:
            self._loop.forget(sock.fileno())

    def forget_answers(self) -> None:
        """Empty the caches that are kept for each asker. Call this when a program has changed or ended."""
        self._reply_cache.clear()
        self._queries.recent.clear()
        self._queries.recording.forget_offloaded()
        if self._offload is not None:
            self._offload.clear()

    def close(self) -> None:
        self._streams.close()
        if self._offload is not None:
            self._offload.close()

    # ---- Queries on a device ----

    def answer_from_cache(self, program: RelayProgram, frame: bytes) -> bool:
        """Answer a DNS query from the reply cache. Return False on a miss."""
        query = frame[device.PREFIX_SIZE[program.kind] :]
        if (reply := self._reply_cache.get(program.id, query)) is None:
            return False
        self._stats.add("dns_answered")
        self._stats.add("dns_reused")
        program.write(reply)
        self._queries.recording.record_table_answer(program, query[MESSAGE_OFFSET:], reply[MESSAGE_OFFSET:])
        hosts_cache = self._hosts_caches.get(program.id)
        if hosts_cache and not dns.rcode(reply[MESSAGE_OFFSET:]) and hosts_cache.count(query[MESSAGE_OFFSET:]):
            return True  # in the kernel, its queries would not be counted
        if self._can_offload and program.container is None and program.kind in (device.TUN, device.TUN_VNET):
            self._consider_offload(program, query, reply)
        return True

    def _consider_offload(self, program: RelayProgram, query: bytes, reply: bytes) -> None:
        """Let the kernel repeat a cached reply to a busy program. Errors stay here, because they are recorded."""
        if dns.rcode(reply[MESSAGE_OFFSET:]):
            return
        self._cache_hits[program.id] += 1
        if self._cache_hits[program.id] < OFFLOAD_AFTER:
            return
        if self._offload is None:
            try:
                from appswitch.relay.dns.offload import DnsOffload  # imported late, to keep an idle switch small

                self._offload = DnsOffload(self._loop, self._table, self._stats)
            except (OSError, RuntimeError) as error:
                log.info("all DNS queries go through the relay: %s", error)
                self._can_offload = False
                return
        if self._offload.put(program, query, reply, self._reply_cache.version):
            self._queries.recording.note_offloaded(program, query[MESSAGE_OFFSET:], self._reply_cache.version)

    def on_packet(self, program: RelayProgram, packet: packets.Packet) -> None:
        """Answer the queries in a packet, which may be a batch of several."""
        for query in packet.payloads:
            cacheable = self.resolve_packet(program, packet, query)
            if cacheable and len(packet.payloads) == 1 and (reply := packets.udp_reply(packet, cacheable)):
                self._reply_cache.put(program.id, packet.raw, reply)

    def resolve_packet(self, program: RelayProgram, packet: packets.Packet, query: bytes) -> bytes | None:
        """Answer a query that came by the device, now or later. Return the answer if it may be cached."""
        server = packets.table_form(packet.destination)
        if (answer := self._queries.reuse(query, program, server)) is not None:
            _deliver_to_device(program, packet, answer)
            return None
        resolve = partial(self._queries.resolve, query, program.id, program, server, over_tcp=False)
        origin = program.id, query, None, packet.four_tuple
        return self.open_queries.track(origin, partial(_deliver_to_device, program, packet), resolve)

    # ---- Queries at a socket, and on a stream ----

    def _on_socket(self, program: RelayProgram, sock: socket.socket, _events: int) -> None:
        for _ in range(QUERIES_PER_TURN):
            try:
                query, client = sock.recvfrom(dns.MAX_SIZE, socket.MSG_DONTWAIT)
            except OSError:  # nothing more to read, or an ICMP error because a client did not wait for its answer
                return
            self.resolve_at_socket(program, sock, client, query)

    def resolve_at_socket(self, program: RelayProgram, sock: socket.socket, client: Any, query: bytes) -> None:
        server = pack(sock.getsockname()[0]) if program.engine_first else None
        if (answer := self._queries.reuse(query, program, server)) is not None:
            _deliver_to_socket(sock, client, answer)
            return
        resolve = partial(self._queries.resolve, query, program.id, program, server, over_tcp=False)
        origin = program.id, query, program.dns_sockets.index(sock), client
        self.open_queries.track(origin, partial(_deliver_to_socket, sock, client), resolve)

    def _resolve_stream(self, query: bytes, program: int, server: bytes | None, deliver: Deliver) -> None:
        owner = self._programs.owner_for(program)
        if owner is not None and (answer := self._queries.reuse(query, owner, server, over_tcp=True)) is not None:
            deliver(answer)
            return
        self._queries.resolve(query, owner.id if owner else program, owner, server, over_tcp=True, deliver=deliver)


def is_own_server(program: RelayProgram, packet: packets.Packet) -> bool:
    """Return whether a container on its engine's network queries a DNS server at its own address."""
    if program.enforces_allow_list and is_link_local6(
        packets.table_form(packet.destination)
    ):  # it may be a neighbour's
        return False
    return program.engine_first and program.may_send_from(packet.destination)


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
