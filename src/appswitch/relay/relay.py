"""The relay: one process and one thread (but for `hub`) that reads the programs' devices, carries UDP, answers DNS.

It exits at the end of its control socket. With nothing to do the process sleeps without a timer.
"""

from __future__ import annotations

import errno
import logging
import os
import resource
import select
import socket
import time
from collections.abc import Callable
from functools import partial
from typing import Any, NoReturn

from appswitch.channel import codec, messages
from appswitch.channel.codec import Message
from appswitch.dns import message as dns
from appswitch.dns import resolv_conf
from appswitch.dns.answers import Directory, decide
from appswitch.dns.forward import Forwarder, Stats
from appswitch.linux import device, vnet
from appswitch.linux.event_loop import EventLoop
from appswitch.linux.vnet import FINISHED, Unfinished
from appswitch.model.address import pack
from appswitch.relay import batches, packets, streams
from appswitch.relay.datagrams import Datagrams
from appswitch.relay.dns_queries import Deliver, DnsQueries
from appswitch.relay.dns_replies import MESSAGE, DnsReplies
from appswitch.relay.pings import Pings
from appswitch.relay.program import Program
from appswitch.relay.refusals import Refusals
from appswitch.relay.resolver_file import ResolverFile
from appswitch.relay.resolvers import Resolvers
from appswitch.table.store import Table

DNS_PORT = 53
DRAIN = 64  # packets of one device in a turn of the loop: the others' turn comes whatever one program sends
FRESH = 8  # packets that one counts as which begins a conversation

log = logging.getLogger("appswitch.relay")


def run(
    control: socket.socket,
    open_table: Callable[[], tuple[Directory, Table | None]],
    *,
    domain: str,
    virtual_range: str,
    run_dir: str,
    upstreams: list[str] | None,
    stats: Stats,
    host_file: str = resolv_conf.HOST,
) -> NoReturn:
    """Serve until the supervisor closes `control`, then exit with 0.

    `open_table` is called once, in this process; without a table only DNS is carried. `virtual_range`: CIDR notation.
    `run_dir`: where the socket for DNS over TCP goes, and the resolver file that programs see. `upstreams`: numeric
    addresses to ask instead of the host's resolvers. `host_file`: the host's resolv.conf, followed as it changes.
    Raises OSError when the socket cannot be made, ValueError when an upstream is no address.
    """
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    directory, table = open_table()
    relay = Relay(
        control,
        directory,
        domain=domain,
        virtual_range=virtual_range,
        run_dir=run_dir,
        upstreams=upstreams,
        stats=stats,
        host_file=host_file,
        table=table,
    )
    try:
        relay.serve()
    finally:
        relay.close()
    raise SystemExit(0)


class Relay:
    """The loop and what it serves."""

    def __init__(
        self,
        control: socket.socket,
        directory: Directory,
        *,
        domain: str,
        virtual_range: str,
        run_dir: str,
        upstreams: list[str] | None,
        stats: Stats,
        host_file: str = resolv_conf.HOST,
        table: Table | None = None,
    ) -> None:
        self._control, self._stats = control, stats
        self._loop = EventLoop()
        self._resolver_file = ResolverFile(run_dir, domain, virtual_range, host_file)
        of_host = Forwarder(self._loop, stats, upstreams, host=self._resolver_file.follow)
        path = os.path.join(run_dir, streams.NAME)
        self._streams = streams.Streams(self._loop, path, self._resolve_stream)
        self._programs: dict[int, Program] = {}
        self._refusals = Refusals()
        self._datagrams: Datagrams | None = None
        if table is not None:
            self._datagrams = Datagrams(self._loop, table, stats, virtual_range, run_dir, self._write)
        gateways = self._datagrams.gateways if self._datagrams is not None and upstreams is None else None
        route = None if self._datagrams is None else self._datagrams.neighbours.route
        self._resolvers = Resolvers(self._loop, stats, of_host, gateways, route)
        self._pings = None if route is None else Pings(self._loop, route, self._write)
        answer = partial(decide, domain=domain, virtual_range=virtual_range)
        self._queries = DnsQueries(self._loop, directory, table, self._resolvers, stats, answer)
        self._replies = None if table is None else DnsReplies(table.version)
        self._ended = False
        self._turns = 0
        control.setblocking(False)
        self._loop.watch(control.fileno(), select.EPOLLIN, self._on_control)

    def serve(self) -> None:
        """Work until the control socket ends."""
        while not self._ended:
            self._loop.turn()
            self._turns += 1

    def close(self) -> None:
        """Give everything back but the control socket."""
        if self._datagrams is not None:
            self._datagrams.affinity.close()  # first, so that the next relay finds the conversations
        for program in list(self._programs.values()):
            self._detach(program)
        if self._datagrams is not None:
            self._datagrams.close()
        self._resolvers.close()
        self._streams.close()
        self._loop.close()

    # ---- programs ----

    def _on_control(self, _events: int) -> None:
        try:
            self._obey(codec.receive(self._control))
        except EOFError:
            self._ended = True
        except (ValueError, KeyError, TypeError, OSError) as problem:
            log.error("invalid message from the supervisor: %s", problem)

    def _obey(self, message: Message) -> None:
        match message:
            case messages.SetNode(node):
                if self._datagrams is not None:
                    self._datagrams.join(node)
                # All of this host is to go by a new key before the others are told of it.
                codec.send(self._control, messages.NodeApplied())
            case messages.AttachDevice():
                program = Program(message)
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
            case messages.SetTags(number, tags, request):
                if number in self._programs and self._datagrams is not None:
                    self._datagrams.retag(self._programs[number], tags)
                self._forget_replies()
                codec.send(self._control, messages.Tagged(request))
            case messages.DetachDevice(number) if number in self._programs:
                self._detach(self._programs[number])
                self._resolvers.forget(number)

    def _attach(self, program: Program) -> None:
        self._resolver_file.follow()
        self._programs[program.id] = program
        self._loop.watch(program.fd, select.EPOLLIN, partial(self._on_device, program))
        for sock in program.sockets:
            self._loop.watch(sock.fileno(), select.EPOLLIN, partial(self._on_socket, program, sock))
        if self._datagrams is not None:
            self._datagrams.attach(program)

    def _detach(self, program: Program) -> None:
        self._programs.pop(program.id, None)
        if self._datagrams is not None:
            self._datagrams.detach(program)
        if self._pings is not None:
            self._pings.detach(program)
        self._refusals.forget(program.id)
        self._forget_replies()
        self._drop_device(program)
        for sock in program.sockets:
            self._loop.forget(sock.fileno())
            sock.close()
        program.close_netlink()

    def _drop_device(self, program: Program) -> None:
        if program.fd >= 0:
            self._loop.forget(program.fd)
            os.close(program.fd)
            program.fd = -1

    # ---- packets ----

    def _on_device(self, program: Program, _events: int) -> None:
        # Where one packet comes at a time, to look for a second costs more than another turn.
        left = DRAIN if program.turn == self._turns - 1 or program.settling else 1
        program.turn = self._turns
        burst = self._datagrams.burst(program) if self._datagrams is not None else None
        now, drained = time.monotonic(), False
        while left > 0 and program.fd >= 0:
            try:
                frame = device.read_frame(program.fd)
            except (BlockingIOError, InterruptedError):
                drained = True
                break
            except OSError as problem:
                # A packet socket says once that its device went down. Anything else is the end of the device.
                if problem.errno != errno.ENETDOWN:
                    self._drop_device(program)
                break
            left -= 1
            if burst is not None:
                work = burst.forward(frame, now, left > 0)
                if work:
                    left -= work - 1
                    continue
                burst.flush()
            if self._answer_again(program, frame):
                continue
            packet = _packet(program.kind, frame)
            if packet is not None and not packets.is_group(packet.destination):
                left -= FRESH * self._on_packet(program, packet) + max(0, len(packet.payloads) - 1)
        if burst is not None:
            burst.flush()
        if program.settling and (drained or program.settling < now) and self._datagrams is not None:
            self._datagrams.settle(program)

    def _on_packet(self, program: Program, packet: packets.Packet) -> bool:
        """Whether a conversation began, which takes longer."""
        if not program.may_send_from(packet.source):
            self._stats.add("spoofed")
            return False
        if packet.port == DNS_PORT and packet.protocol == packets.UDP and not _is_own_server(program, packet):
            server, reply = packets.stored(packet.destination), partial(self._reply, program, packet)
            for query in packet.payloads:
                answer = self._queries.resolve(query, program.id, program, server, False, reply)
                if (
                    answer
                    and self._replies
                    and len(packet.payloads) == 1
                    and (sent := packets.udp_reply(packet, answer))
                ):
                    self._replies.put(program.id, packet.raw, sent)
            if packet.payloads:
                return False
        elif self._datagrams is not None and program.identity is not None:
            if packet.protocol == packets.UDP:
                return self._datagrams.carry(program, packet)
            if self._pings is not None and self._pings.carry(program, packet):
                return True
            if packet.protocol in (packets.ICMP, packets.ICMPV6):
                self._datagrams.complain(program, packet)
        self._refuse(program, packet)
        return False

    def _refuse(self, program: Program, packet: packets.Packet) -> None:
        refusal = packets.refusal(packet)
        if refusal is not None:
            self._stats.add("datagrams_refused")
            self._log_refusal(program, packet)
            self._write(program, refusal)

    def _log_refusal(self, program: Program, packet: packets.Packet) -> None:
        what = (packet.protocol, packet.destination, packet.port)
        if self._refusals.worth_a_line(program.id, what, time.monotonic()):
            destination = packets.text(packet.destination)
            if packet.port:
                destination = f"[{destination}]" if ":" in destination else destination
                destination += f":{packet.port}"
            log.info(
                "%s from %s (%s) to %s refused: this protocol is not supported",
                {packets.UDP: "datagram", packets.TCP: "TCP segment"}.get(packet.protocol, "packet"),
                program.name,
                packets.text(packet.source),
                destination,
            )

    def _reply(self, program: Program, packet: packets.Packet, answer: bytes | None) -> None:
        if answer is None:
            return
        if not self._send(program, packet, answer):
            self._send(program, packet, dns.truncated(answer))

    def _send(self, program: Program, packet: packets.Packet, answer: bytes) -> bool:
        reply = packets.udp_reply(packet, answer)
        return reply is not None and self._write(program, reply)

    def _write(self, program: Program, packet: bytes, left: Unfinished = FINISHED, /) -> bool:
        """Deliver to the program's namespace; False when the packet is too long for its device."""
        if program.fd >= 0:
            try:
                if not left.start or device.has_header(program.kind):
                    device.write_packet(program.fd, program.kind, packet, left)
                else:
                    for each in batches.finished(packet, left):
                        device.write_packet(program.fd, program.kind, each)
            except OSError as problem:
                return problem.errno != errno.EMSGSIZE
        return True

    def _on_socket(self, program: Program, sock: socket.socket, _events: int) -> None:
        server = pack(sock.getsockname()[0]) if program.engine_first else None
        for _ in range(DRAIN):
            try:
                query, client = sock.recvfrom(dns.LIMIT, socket.MSG_DONTWAIT)
            except OSError:  # nothing more, or word that a client did not wait for its answer
                return

            def deliver(answer: bytes | None, client: Any = client) -> None:
                if answer is not None and sock.fileno() >= 0:
                    try:
                        sock.sendto(answer, socket.MSG_DONTWAIT, client)
                    except OSError:
                        pass

            self._queries.resolve(query, program.id, program, server, False, deliver)

    # ---- DNS ----

    def _answer_again(self, program: Program, frame: bytes) -> bool:
        query = frame[device.BEFORE[program.kind] :]
        if self._replies is None or (reply := self._replies.get(program.id, query)) is None:
            return False
        self._stats.add("dns_answered")
        self._stats.add("dns_reused")
        self._write(program, reply)
        self._queries.record(program, query[MESSAGE:], reply[MESSAGE:])
        return True

    def _forget_replies(self) -> None:
        if self._replies is not None:
            self._replies.clear()

    def _resolve_stream(self, query: bytes, program: int, server: bytes | None, deliver: Deliver) -> None:
        self._queries.resolve(query, program, self._programs.get(program), server, True, deliver)


def _is_own_server(program: Program, packet: packets.Packet) -> bool:
    """A container with its engine's resolv.conf may serve DNS to its own execs."""
    return program.engine_first and program.may_send_from(packet.destination)


def _packet(kind: str, frame: bytes) -> packets.Packet | None:
    """What a device of this kind was read of."""
    raw = frame[device.BEFORE[kind] :]
    if not device.has_header(kind):
        return packets.parse(raw)
    return packets.parse(raw, vnet.unpack(frame, device.LINK[kind]) if len(frame) > vnet.SIZE else FINISHED)
