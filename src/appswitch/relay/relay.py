"""The relay's process: it reads the programs' network devices, forwards UDP, answers DNS and rejects other packets.

It has one thread, apart from that of `offload/hub.py`. It exits when the supervisor closes the control socket. When
idle, it sleeps without a timer.
"""

from __future__ import annotations

import errno
import logging
import os
import resource
import select
import socket
import time
from contextlib import suppress
from functools import partial
from typing import Any, NoReturn

from appswitch.channel import codec, messages
from appswitch.channel.codec import Message
from appswitch.dns import message as dns
from appswitch.dns import resolv_conf
from appswitch.dns.answers import NameDirectory, decide
from appswitch.dns.forward import Forwarder, PortClosed, Stats
from appswitch.features.containers.relay.pings import Pings
from appswitch.limits.log_limiter import LogLimiter
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.network import device, vnet
from appswitch.linux.network.vnet import FINISHED
from appswitch.model.address import is_link_local6, pack, show, unpack
from appswitch.relay.dns import streams
from appswitch.relay.dns.filtering import DnsFilter
from appswitch.relay.dns.queries import Deliver, DnsQueries
from appswitch.relay.dns.replies import MESSAGE_OFFSET, DnsReplyCache
from appswitch.relay.dns.resolver_file import ResolverFile
from appswitch.relay.dns.resolvers import Resolvers
from appswitch.relay.packets import packets
from appswitch.relay.program import RelayProgram
from appswitch.relay.recovery.kept_sockets import KeptSockets
from appswitch.relay.recovery.open_queries import OpenQueries
from appswitch.relay.shared_devices import SharedDevices
from appswitch.relay.udp.datagrams import UdpRouter
from appswitch.relay.udp.fast_path import NEW_CONVERSATION_COST
from appswitch.table.store import Table

DNS_PORT = 53
PACKET_BUDGET = 64  # per device and iteration of the loop, so that no program can starve the others
_MAX_FINAL_READS = 1024  # of the device of a program that has ended; more than a device queues
#: Seconds for which such a program stays attached at most, and between two checks whether it must.
_MAX_LINGER = 1.0
_LINGER_INTERVAL = 0.01

log = logging.getLogger("appswitch.relay")


class Relay:
    def __init__(
        self,
        control: socket.socket,
        directory: NameDirectory,
        table: Table,
        *,
        domain: str,
        virtual_range: str,
        run_dir: str,
        upstreams: list[str] | None,
        stats: Stats,
        host_file: str = resolv_conf.HOST_PATH,
        filters_all: bool = False,
    ) -> None:
        """Raises OSError if a socket cannot be created, and ValueError if an upstream is not an address.

        `directory` has the DNS names of the service table `table`. `virtual_range` is in CIDR notation. `run_dir`
        receives the socket for DNS over TCP, and the resolv.conf that programs see. `upstreams` are numeric addresses
        to query instead of the resolvers in `host_file`, the host's resolv.conf, which is reread when it changes.
        `filters_all` is the setting `--dns-forward allowed`.
        """
        self._control, self._stats = control, stats
        self._loop = loop = EventLoop()
        self._resolver_file = ResolverFile(run_dir, domain, virtual_range, host_file)
        host_forwarder = Forwarder(loop, stats, upstreams, host=self._resolver_file.refresh)
        path = os.path.join(run_dir, streams.SOCKET_NAME)
        self._streams = streams.DnsStreams(loop, path, self._resolve_stream)
        self._programs = SharedDevices()
        self._log_limiter = LogLimiter()
        self._kept = KeptSockets(loop, control)
        self._datagrams = UdpRouter(loop, table, stats, self._kept, virtual_range, run_dir, self._programs.owner_for)
        gateways = self._datagrams.gateways if upstreams is None else None
        self._resolvers = Resolvers(loop, stats, host_forwarder, gateways, self._datagrams.neighbours)
        self._pings = Pings(loop, self._datagrams.neighbours)
        answer = partial(decide, domain=domain, virtual_range=virtual_range)
        dns_filter = DnsFilter(
            table, self._datagrams.outcomes, self._resolver_file.search_domains, is_strict=filters_all
        )
        self._queries = DnsQueries(
            loop, directory, table, self._resolvers, stats, answer, dns_filter, self._resolver_file
        )
        self._open_queries = OpenQueries(run_dir)
        self._reply_cache = DnsReplyCache(table.version)
        self._stopped = self._started = False
        self._iteration = 0
        control.setblocking(False)
        loop.watch(control.fileno(), select.EPOLLIN, self._on_control)

    def run(self) -> NoReturn:
        """Serve until the supervisor closes the control socket, then exit with status 0."""
        _, max_fds = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (max_fds, max_fds))
        try:
            self.serve()
        finally:
            self.close()
        raise SystemExit(0)

    def serve(self) -> None:
        self._await_start()
        while not self._stopped:
            self._loop.turn()
            self._iteration += 1

    def _await_start(self) -> None:
        """If a previous process has left conversations or sockets, let datagrams wait until they can be delivered."""
        poll = select.poll()
        poll.register(self._control, select.POLLIN)
        poll.poll()
        self._on_control(0)  # sockets are sent first
        is_resuming = bool(self._datagrams.saved) or self._kept.has_inherited
        while is_resuming and not (self._started or self._stopped):
            poll.poll()
            self._on_control(0)

    def close(self) -> None:
        """Close everything except the control socket."""
        self._datagrams.affinity.close()  # first, so that the next relay process finds which server each client had
        self._datagrams.saved.close()
        self._open_queries.close()
        for program in self._programs.owners_last():
            self._detach(program)
        self._datagrams.close()
        self._resolvers.close()
        self._streams.close()
        self._loop.close()

    # ---- Programs ----

    def _on_control(self, _events: int) -> None:
        try:
            self._handle_message(codec.receive(self._control))
        except EOFError:
            self._stopped = True
        except (ValueError, KeyError, TypeError, OSError) as error:
            log.error("invalid message from the supervisor: %s", error)

    def _handle_message(self, message: Message) -> None:
        match message:
            case messages.Keep(key, fds):
                self._kept.inherit(key, fds)
            case messages.StartRelay():
                self._started = True
                self._datagrams.resume()
                self._repeat_queries()
            case messages.SetNode(node):
                self._datagrams.join(node)
                # Acknowledge, because this whole host must use a new key before other hosts learn of it.
                codec.send(self._control, messages.NodeApplied())
            case messages.AttachDevice():
                program = RelayProgram(message)
                if old := self._programs.get(program.id):
                    self._detach(old)
                try:
                    self._attach(program)
                except OSError:
                    self._detach(program)
                    raise
                finally:
                    if message.answer:
                        codec.send(self._control, messages.Attached(program.id))
            case messages.SetTags(program_id, tags, request):
                if tagged := self._programs.get(program_id):
                    self._datagrams.retag(tagged, tags)
                self._forget_answers()
                codec.send(self._control, messages.Tagged(request))
            case messages.DetachDevice(program_id) if ended := self._programs.get(program_id):
                self._drain(ended)
                self._retire(ended, time.monotonic() + _MAX_LINGER)

    def _retire(self, ended: RelayProgram, deadline: float) -> None:
        """Detach a program that has ended, once none of its datagrams waits for another host's answer."""
        if self._programs.get(ended.id) is not ended:
            return
        if self._datagrams.has_backlog(ended) and time.monotonic() < deadline:
            self._loop.call_later(_LINGER_INTERVAL, partial(self._retire, ended, deadline))
            return
        self._detach(ended)
        self._resolvers.forget(ended.id)
        self._queries.forget(ended, is_last=not self._programs.is_in_use(ended.namespace))

    def _attach(self, program: RelayProgram) -> None:
        self._resolver_file.refresh()
        if self._programs.add(program):
            self._serve(program)
        else:
            self._datagrams.withdraw_ports(program)

    def _serve(self, program: RelayProgram, predecessor: RelayProgram | None = None) -> None:
        """Serve a network namespace as this program. It was served as `predecessor` until that exited."""
        self._loop.watch(program.fd, select.EPOLLIN, partial(self._on_device, program))
        for sock in program.dns_sockets:
            self._loop.watch(sock.fileno(), select.EPOLLIN, partial(self._on_dns_socket, program, sock))
        self._datagrams.attach(program, predecessor)

    def _drain(self, program: RelayProgram) -> None:
        """Forward the datagrams that a program has sent just before it ended."""
        if program.fd < 0 or self._programs.owner_for(program.id) is not program:
            return
        poll = select.poll()
        poll.register(program.fd, select.POLLIN)
        for _ in range(_MAX_FINAL_READS):
            if program.fd < 0 or not poll.poll(0):
                return
            self._on_device(program, 0)

    def _detach(self, program: RelayProgram) -> None:
        was_served = self._programs.owner_for(program.id) is program
        successor = self._programs.remove(program)
        if was_served:
            self._stop_serving(program)
        else:
            os.close(program.fd)
        program.close_sockets()
        if successor is not None:
            self._serve(successor, program)

    def _stop_serving(self, program: RelayProgram) -> None:
        self._datagrams.detach(program)
        self._pings.detach(program)
        self._log_limiter.forget(program.id)
        self._forget_answers()
        self._drop_device(program)
        for sock in program.dns_sockets:
            self._loop.forget(sock.fileno())

    def _drop_device(self, program: RelayProgram) -> None:
        if program.fd >= 0:
            self._loop.forget(program.fd)
            os.close(program.fd)
            program.fd = -1

    # ---- Packets ----

    def _on_device(self, program: RelayProgram, _events: int) -> None:
        # If packets come one at a time, a second read that finds nothing costs more than another iteration.
        is_busy = program.last_iteration == self._iteration - 1
        budget = PACKET_BUDGET if is_busy or program.offload_deadline else 1
        program.last_iteration = self._iteration
        fast_path = self._datagrams.fast_paths.get(program.id)
        now, drained = time.monotonic(), False
        while budget > 0 and program.fd >= 0:
            try:
                frame = device.read_frame(program.fd)
            except (BlockingIOError, InterruptedError):
                drained = True
                break
            except OSError as error:
                # A packet socket reports once that its device went down. Any other error means that the device is gone.
                if error.errno != errno.ENETDOWN:
                    self._drop_device(program)
                break
            budget -= 1
            if fast_path is not None:
                if cost := fast_path.forward(frame, now, budget > 0):
                    budget -= cost - 1
                    continue
                fast_path.flush()
            if self._answer_from_cache(program, frame):
                continue
            packet = _parse_frame(program.kind, frame)
            if packet is not None and packet.is_fragment:
                packet = program.fragments.add(packet)
            if packet is not None:
                if self._on_packet(program, packet):
                    budget -= NEW_CONVERSATION_COST
                budget -= max(0, len(packet.payloads) - 1)  # a packet may be a batch of several datagrams
        if fast_path is not None:
            fast_path.flush()
        # Conversations move into the kernel once the queue is empty, so that later datagrams overtake none.
        if program.offload_deadline and (drained or program.offload_deadline < now):
            self._datagrams.offload.offload_waiting(program)

    def _on_packet(self, program: RelayProgram, packet: packets.Packet) -> bool:
        """Handle a packet on the slow path. Return whether it was costly, because it had to be routed."""
        if packets.is_multicast_or_broadcast(packet.destination) or packet.destination in program.broadcast_addresses:
            self._datagrams.multicast.on_packet(program, packet)
            return program.has_multicast
        if not program.may_send_from(packet.source):
            self._stats.add("spoofed")
            return False
        if packet.port == DNS_PORT and packet.protocol == packets.UDP and not _is_own_server(program, packet):
            for query in packet.payloads:
                cacheable = self._resolve_packet(program, packet, query)
                if cacheable and len(packet.payloads) == 1 and (reply := packets.udp_reply(packet, cacheable)):
                    self._reply_cache.put(program.id, packet.raw, reply)
            if packet.payloads:
                return False
        elif program.identity is not None:
            if packet.protocol == packets.UDP:
                return self._datagrams.forward(program, packet)
            if self._pings.forward(program, packet):
                return True
            if packet.protocol in (packets.ICMP, packets.ICMPV6):
                self._datagrams.on_icmp_error(program, packet)
        self._refuse(program, packet)
        return False

    def _refuse(self, program: RelayProgram, packet: packets.Packet) -> None:
        """Reject a packet that the relay does not forward, with an ICMP error or a TCP reset."""
        if (refusal := packets.refusal(packet)) is None:
            return
        self._stats.add("datagrams_refused")
        subject = (packet.protocol, packet.destination, packet.port)
        if self._log_limiter.should_log(program.id, subject, time.monotonic()):
            address = packets.table_form(packet.destination)
            log.info(
                "%s from %s (%s) to %s refused: this protocol is not supported",
                {packets.UDP: "datagram", packets.TCP: "TCP segment"}.get(packet.protocol, "packet"),
                program.name,
                packets.text(packet.source),
                show(address, packet.port) if packet.port else unpack(address),
            )
        program.write(refusal)

    # ---- DNS ----

    def _forget_answers(self) -> None:
        self._reply_cache.clear()
        self._queries.recent.clear()

    def _on_dns_socket(self, program: RelayProgram, sock: socket.socket, _events: int) -> None:
        for _ in range(PACKET_BUDGET):
            try:
                query, client = sock.recvfrom(dns.MAX_SIZE, socket.MSG_DONTWAIT)
            except OSError:  # nothing more to read, or an ICMP error because a client did not wait for its answer
                return
            self._resolve_at_socket(program, sock, client, query)

    def _resolve_at_socket(self, program: RelayProgram, sock: socket.socket, client: Any, query: bytes) -> None:
        server = pack(sock.getsockname()[0]) if program.engine_first else None
        if (answer := self._queries.reuse(query, program, server)) is not None:
            _deliver_to_socket(sock, client, answer)
            return
        resolve = partial(self._queries.resolve, query, program.id, program, server, over_tcp=False)
        origin = program.id, query, program.dns_sockets.index(sock), client
        self._open_queries.track(origin, partial(_deliver_to_socket, sock, client), resolve)

    def _resolve_packet(self, program: RelayProgram, packet: packets.Packet, query: bytes) -> bytes | None:
        """Answer a query that came by the device, now or later. Return the answer if it may be cached."""
        server = packets.table_form(packet.destination)
        if (answer := self._queries.reuse(query, program, server)) is not None:
            _deliver_to_device(program, packet, answer)
            return None
        resolve = partial(self._queries.resolve, query, program.id, program, server, over_tcp=False)
        origin = program.id, query, None, packet.four_tuple
        return self._open_queries.track(origin, partial(_deliver_to_device, program, packet), resolve)

    def _repeat_queries(self) -> None:
        """Answer the queries that the previous process left open."""
        for program_id, query, socket_index, client, *_ in self._open_queries.take_inherited():
            if (program := self._programs.owner_for(program_id)) is None:
                continue
            if socket_index is not None:
                self._resolve_at_socket(program, program.dns_sockets[socket_index], client, query)
            elif packet := packets.datagram_packet(packets.FourTuple(*client), query):
                self._resolve_packet(program, packet, query)

    def _answer_from_cache(self, program: RelayProgram, frame: bytes) -> bool:
        """Answer a DNS query from the reply cache. Return False on a miss."""
        query = frame[device.PREFIX_SIZE[program.kind] :]
        if (reply := self._reply_cache.get(program.id, query)) is None:
            return False
        self._stats.add("dns_answered")
        self._stats.add("dns_reused")
        program.write(reply)
        self._queries.recording.record_table_answer(program, query[MESSAGE_OFFSET:], reply[MESSAGE_OFFSET:])
        return True

    def _resolve_stream(self, query: bytes, program: int, server: bytes | None, deliver: Deliver) -> None:
        owner = self._programs.owner_for(program)
        self._queries.resolve(query, owner.id if owner else program, owner, server, over_tcp=True, deliver=deliver)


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


def _is_own_server(program: RelayProgram, packet: packets.Packet) -> bool:
    """Return whether a container on its engine's network queries a DNS server at its own address."""
    if program.is_confined and is_link_local6(packets.table_form(packet.destination)):  # it may be a neighbour's
        return False
    return program.engine_first and program.may_send_from(packet.destination)


def _parse_frame(kind: str, frame: bytes) -> packets.Packet | None:
    raw = frame[device.PREFIX_SIZE[kind] :]
    if not device.has_vnet_header(kind):
        return packets.parse(raw)
    return packets.parse(raw, vnet.unpack(frame, device.LINK_HEADER_SIZE[kind]) if len(frame) > vnet.SIZE else FINISHED)
