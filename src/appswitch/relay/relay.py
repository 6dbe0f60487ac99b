"""The relay's process: it reads the programs' network devices, forwards UDP and pings, and answers DNS.

It has one thread, apart from that of `offload/hub.py`. It exits when the supervisor closes the control socket. When
idle, it sleeps without a timer.
"""

import errno
import logging
import os
import resource
import select
import socket
import time
from functools import partial
from types import ModuleType
from typing import NoReturn

from appswitch.control.channel import codec, messages, ping
from appswitch.control.channel.codec import Message
from appswitch.control.channel.shortage import ShortageRecovery
from appswitch.dns import resolv_conf
from appswitch.dns.admission import QUERIES_PER_TURN
from appswitch.dns.answers import NameDirectory, decide
from appswitch.dns.forward import Forwarder, Stats
from appswitch.linux.events import nonblocking
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.network import device, vnet
from appswitch.linux.network.vnet import FINISHED
from appswitch.linux.process import vitals
from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model.address import show, unpack
from appswitch.model.options.dns_forward import AUTO
from appswitch.relay.container_hooks import ContainerHooks
from appswitch.relay.device_queue import DeviceQueue
from appswitch.relay.dns.filtering import DnsFilter
from appswitch.relay.dns.queries import DnsQueries
from appswitch.relay.dns.resolver_file import ResolverFile
from appswitch.relay.dns.resolvers import Resolvers
from appswitch.relay.dns.server import DnsServer, is_own_server
from appswitch.relay.packets import packets
from appswitch.relay.program import RelayProgram
from appswitch.relay.recovery.kept_sockets import KeptSockets
from appswitch.relay.recovery.restart import Restart
from appswitch.relay.shared_devices import SharedDevices
from appswitch.relay.udp.fast_path import NEW_CONVERSATION_COST
from appswitch.relay.udp.stack import UdpStack
from appswitch.table import changes
from appswitch.table.outside.dns_servers import DnsInterception
from appswitch.table.store import Table
from appswitch.util.limits.log_limiter import LogLimiter

PACKET_BUDGET = 64  # per device and iteration of the loop, so that no program can starve the others
_QUERY_COST = PACKET_BUDGET // QUERIES_PER_TURN
_MAX_FINAL_TURNS = device.QUEUE_LENGTH // QUERIES_PER_TURN  # for the queued packets of a program that has ended
#: In the first of those turns its queries are still handled, so that they are recorded.
_FINAL_QUERY_TURNS = 16
#: Seconds for which such a program then stays attached at most, and between two checks whether it must.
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
        dns_forward: str = AUTO,
        outside_addresses: tuple[str, ...] = (),
        containers: type[ContainerHooks] = ContainerHooks,
        core: ModuleType | None = None,
    ) -> None:
        """Raises OSError if a socket cannot be created, and ValueError if an upstream is not an address.

        `directory` has the DNS names of the service table `table`. `virtual_range` is in CIDR notation. `run_dir`
        receives the socket for DNS over TCP, and the resolv.conf that programs see. `upstreams` are numeric addresses
        to query instead of the resolvers in `host_file`, the host's resolv.conf, which is reread when it changes.
        `dns_forward` is the setting of that name. `core` is the compiled core, if it is to be used.
        """
        self._control = control
        self._stats = stats
        host_resolvers = resolv_conf.HostResolverAddresses(upstreams or (), host_file)
        self._interception = DnsInterception(table, virtual_range, host_resolvers, dns_forward)
        self._loop = loop = EventLoop()
        self._programs = SharedDevices()
        self._queues: dict[RelayProgram, DeviceQueue] = {}
        self._log_limiter = LogLimiter()
        self._resolver_file = resolver_file = ResolverFile(run_dir, domain, virtual_range, host_file)
        host_forwarder = Forwarder(loop, stats, upstreams, host=resolver_file.refresh)

        self._kept = KeptSockets(loop, control)
        self._udp = UdpStack(
            loop,
            table,
            stats,
            self._kept,
            virtual_range,
            outside_addresses,
            run_dir,
            self._programs.owner_for,
            containers,
        )
        self._core = None if core is None else self._udp.use_core(core, PACKET_BUDGET)
        self._datagrams = self._udp.datagrams
        self._containers = self._udp.containers

        gateways = self._udp.gateways if upstreams is None else None
        self._resolvers = Resolvers(
            loop, stats, host_forwarder, gateways, self._containers.chosen_dns_server, self._interception.is_chosen
        )
        answer = partial(decide, domain=domain, virtual_range=virtual_range)
        dns_filter = DnsFilter(table, self._udp.outcomes, resolver_file.search_domains, dns_forward)
        self._queries = DnsQueries(
            loop,
            directory,
            table,
            self._resolvers,
            stats,
            answer,
            dns_filter,
            resolver_file,
            self._containers.dns_steps,
            virtual_range,
            self._interception.is_stranger,
        )
        self._dns = DnsServer(
            loop, table, stats, self._programs, self._queries, self._interception, run_dir, self._datagrams.forward
        )

        self._restart = Restart(self._programs, self._udp, self._dns, self._kept)
        self._shortage = ShortageRecovery(loop.call_later, log, self._exit_for_restart)
        self._stopped = False
        self._iteration = 0
        control.setblocking(False)
        loop.watch(control.fileno(), select.EPOLLIN, lambda _events: self._on_control())

    def run(self) -> NoReturn:
        """Serve until the supervisor closes the control socket, then exit with status 0."""
        _, max_fds = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (max_fds, max_fds))
        changes.retry_wakes_with(self._loop.call_later)
        try:
            self.serve()
        finally:
            self.close()
        raise SystemExit(0)

    def serve(self) -> None:
        self._restart.await_programs(self._control, self._on_control)
        while not self._stopped:
            self._loop.turn()
            self._iteration += 1

    def close(self) -> None:
        """Close everything except the control socket."""
        for program, queue in list(self._queues.items()):
            for _ in range(len(queue.frames)):  # the next relay finds only what is still in the device
                self._read_packets(program, 1)
        self._restart.hand_over()
        for program in self._programs.owners_last():
            self._detach(program)
        self._udp.close()
        self._resolvers.close()
        self._dns.close()
        self._loop.close()

    # ---- Programs ----

    def _on_control(self) -> bool:
        """Handle one message of the supervisor. Return False if it has closed the control socket."""
        try:
            self._handle_message(codec.receive(self._control))
        except EOFError:
            self._stopped = True
        except (ValueError, KeyError, TypeError, OSError) as error:
            if isinstance(error, codec.MissingDescriptors) or vitals.is_shortage(error):
                self._shortage.schedule()
            else:
                log.error("invalid message from the supervisor: %s", error)
        return not self._stopped

    def _exit_for_restart(self) -> None:
        """Exit in order, because the next relay gets everything that this one has missed."""
        log.warning("the relay restarts to get what it has missed without file descriptors")
        self._stopped = True

    def _handle_message(self, message: Message) -> None:
        match message:
            case messages.SetNode(node):
                self._udp.join(node)
                # Acknowledge, because this whole host must use a new key before other hosts learn of it.
                codec.send(self._control, messages.NodeApplied())
            case messages.AttachDevice():
                self._on_attach(message)
            case messages.SetTags(program_id, tags, request):
                if tagged := self._programs.get(program_id):
                    self._udp.retag(tagged, tags)
                self._dns.forget_answers()
                codec.send(self._control, messages.Applied(request))
            case messages.SetAllowList(program_id, egress_allow, request):
                if changed := self._programs.get(program_id):
                    self._udp.set_allow_list(changed, egress_allow)
                    self._dns.on_allow_list(changed)
                self._dns.forget_answers()
                codec.send(self._control, messages.Applied(request))
            case messages.DetachDevice(program_id) if ended := self._programs.get(program_id):
                self._drain(ended, _MAX_FINAL_TURNS)
            case messages.Keep(key, fds):
                self._kept.inherit(key, fds)
            case messages.HealthPing():
                codec.send(self._control, ping.answer())
            case messages.StartRelay():
                self._restart.resume()

    def _on_attach(self, message: messages.AttachDevice) -> None:
        self._udp.outcomes.reports.open(message.number, message.report)
        program = RelayProgram(message)
        if old := self._programs.get(program.id):
            self._detach(old)
        if message.hosts_writer is not None:
            self._dns.repeats.open_hosts_cache(program, message.hosts_writer)
        try:
            self._attach(program)
        except OSError:
            self._detach(program)
            raise
        finally:
            if message.answer:
                codec.send(self._control, messages.Attached(program.id))

    def _retire(self, ended: RelayProgram, deadline: float) -> None:
        """Detach a program that has ended, once none of its datagrams waits for another host's answer."""
        if self._programs.get(ended.id) is not ended:
            return
        if self._udp.has_backlog(ended) and time.monotonic() < deadline:
            self._loop.call_later(_LINGER_INTERVAL, partial(self._retire, ended, deadline))
            return
        self._detach(ended)
        self._udp.withdraw_ports(ended)  # a scan may have written rows after the supervisor deleted them
        with nonblocking.interrupted():
            self._udp.outcomes.reports.close(ended.id)
        self._queries.forget(ended, is_last=not self._programs.is_in_use(ended.namespace))

    def _attach(self, program: RelayProgram) -> None:
        if not self._containers.can_serve(program):
            log.error("%s gets no UDP and no DNS, because it needs a feature that this switch lacks", program.name)
            os.close(program.fd)
            program.close_sockets()
            return
        self._resolver_file.refresh()
        if self._programs.add(program):
            self._serve(program)
        else:
            self._udp.withdraw_ports(program)

    def _serve(self, program: RelayProgram, predecessor: RelayProgram | None = None) -> None:
        """Serve a network namespace as this program. It was served as `predecessor` until that exited."""
        serve = partial(self._read_packets, program, PACKET_BUDGET)
        queue = self._queues[program] = DeviceQueue(self._loop, self._stats, program, serve)
        if self._core is not None:
            self._core.queues[program.fd] = queue
        if predecessor is not None or not self._restart.has_resumed:
            queue.ignore_earlier_drops()
        self._loop.watch(program.fd, select.EPOLLIN, partial(self._on_device, program))
        self._dns.attach(program)
        self._resolvers.own_tunnels.attach(program)
        self._udp.attach(program, predecessor)

    def _drain(self, ended: RelayProgram, turns_left: int) -> None:
        """Forward the datagrams that a program has sent just before it ended, in turns with others. Then retire it."""
        if ended in self._queues:
            is_flood = _MAX_FINAL_TURNS - turns_left >= _FINAL_QUERY_TURNS
            self._queues[ended].skips_queries = is_flood and self._programs.is_alone(ended)
            self._read_packets(ended, PACKET_BUDGET)
        if turns_left and ended in self._queues and not self._queues[ended].is_empty():
            self._loop.call_later(0, partial(self._drain, ended, turns_left - 1))
        else:
            self._retire(ended, time.monotonic() + _MAX_LINGER)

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
        self._udp.detach(program)
        self._log_limiter.forget(program.id)
        self._dns.detach(program)
        self._drop_device(program)

    def _drop_device(self, program: RelayProgram) -> None:
        if queue := self._queues.pop(program, None):
            queue.close()
        if self._core is not None:
            self._core.queues.pop(program.fd, None)
        if program.fd >= 0:
            self._loop.forget(program.fd)
            os.close(program.fd)
            program.fd = -1

    # ---- Packets ----

    def _on_device(self, program: RelayProgram, _events: int) -> None:
        # If packets come one at a time, a second read that finds nothing costs more than another iteration.
        is_busy = program.last_iteration == self._iteration - 1
        program.last_iteration = self._iteration
        self._read_packets(program, PACKET_BUDGET if is_busy or program.offload_deadline else 1)

    def _read_packets(self, program: RelayProgram, budget: int) -> None:
        """Handle a program's waiting packets, until their cost has reached the budget."""
        queue = self._queues[program]
        is_full_turn = budget == PACKET_BUDGET
        if program.sends_to_hosts and self._core is not None:
            budget = self._core.send(queue, budget)
        frame = b""
        fast_path = self._udp.fast_paths.get(program.id)
        now = time.monotonic()
        drained = False
        while budget > 0 and program.fd >= 0:
            try:
                frame = queue.read()
            except BlockingIOError, InterruptedError:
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
            if self._dns.repeats.answer(program, frame):
                continue
            packet = _parse_frame(program.kind, frame)
            if packet is not None and packet.is_fragment:
                packet = program.fragments.add(packet)
            if packet is not None:
                budget -= self._on_packet(program, packet)
                budget -= max(0, len(packet.payloads) - 1)  # a packet may be a batch of several datagrams
        if fast_path is not None:
            fast_path.flush()
        if drained or not is_full_turn:
            queue.query_burst = 0
        if is_full_turn and frame and program.fd >= 0:
            queue.on_burst(len(frame), is_drained=drained)
        # Conversations move into the kernel once the queue is empty, so that later datagrams overtake none.
        if program.offload_deadline and (drained or program.offload_deadline < now):
            self._udp.offload.offload_waiting(program)

    def _on_packet(self, program: RelayProgram, packet: packets.Packet) -> int:
        """Handle a packet on the slow path. Return its extra cost in packets, if it had to be routed or resolved."""
        if packets.is_multicast_or_broadcast(packet.destination) or packet.destination in program.broadcast_addresses:
            return NEW_CONVERSATION_COST if self._containers.on_group_packet(program, packet) else 0
        if not program.may_send_from(packet.source):
            self._stats.add("spoofed")
            return 0
        if packet.port == DNS_PORT and packet.protocol == packets.UDP and self._intercepts(program, packet):
            queue = self._queues[program]
            queue.query_burst += 1
            if queue.skips_queries or self._dns.backlog.postpone(program, packet, queue.query_burst):
                return 0
            self._dns.on_packet(program, packet)
            if packet.payloads:
                return _QUERY_COST * len(packet.payloads)
        elif program.identity is not None:
            if packet.protocol == packets.UDP:
                return NEW_CONVERSATION_COST if self._datagrams.forward(program, packet) else 0
            if self._udp.pings.on_packet(program, packet):
                return NEW_CONVERSATION_COST
            if packet.protocol in (packets.ICMP, packets.ICMPV6):
                self._datagrams.on_icmp_error(program, packet)
        self._refuse(program, packet)
        return 0

    def _intercepts(self, program: RelayProgram, query: packets.Packet) -> bool:
        """Return whether the relay itself answers a datagram to port 53."""
        address = packets.table_form(query.destination)
        return self._dns.answers_at(program, address) and not is_own_server(program, query)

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


def _parse_frame(kind: str, frame: bytes) -> packets.Packet | None:
    raw = frame[device.PREFIX_SIZE[kind] :]
    if not device.has_vnet_header(kind):
        return packets.parse(raw)
    return packets.parse(raw, vnet.unpack(frame, device.LINK_HEADER_SIZE[kind]) if len(frame) > vnet.SIZE else FINISHED)
