"""Forwards a container's ICMP echo requests over its engine's network, so ping works as under runc."""

from __future__ import annotations

import select
import socket
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from appswitch.features.containers.relay.neighbours import Neighbours
from appswitch.limits.bounded_dict import BoundedDict
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Timer
from appswitch.model.routing.results import Deny
from appswitch.relay.packets import packets
from appswitch.relay.packets.packets import ICMP, ICMPV6, Packet, Reason
from appswitch.relay.program import RelayProgram

#: The type and code of a request and of a reply, by protocol.
_ECHO_REQUEST = {ICMP: b"\x08\0", ICMPV6: b"\x80\0"}
_ECHO_REPLY = {ICMP: b"\0\0", ICMPV6: b"\x81\0"}
_HEADER_SIZE = 8
#: Seconds without a request after which a program's socket is closed.
IDLE_TIMEOUT = 30.0
#: How many (destination, identifier) pairs one program may be awaiting replies for. Beyond that, the oldest gets no
#: reply until its next request.
MAX_TARGETS = 1024
_READS_PER_EVENT = 64


@dataclass(slots=True)
class _Pinger:
    sock: socket.socket
    idle_timer: Timer
    #: Maps the address actually pinged, followed by the ICMP identifier, to the request's destination and source.
    targets: dict[bytes, tuple[bytes, bytes]] = field(default_factory=lambda: BoundedDict(MAX_TARGETS))


class Pings:
    """Forwards all containers' pings. `neighbours` applies policy, except for rules with ports or a protocol."""

    def __init__(self, loop: EventLoop, neighbours: Neighbours) -> None:
        self._loop = loop
        self._neighbours = neighbours
        self._pingers: dict[tuple[RelayProgram, int], _Pinger] = {}  # by program and protocol

    def forward(self, program: RelayProgram, packet: Packet) -> bool:
        """Forward or deny an echo request. Return False for any other packet, or if it cannot be sent."""
        request = packet.transport
        protocol = ICMP if len(packet.source) == 4 else ICMPV6
        is_echo = packet.protocol == protocol and request.startswith(_ECHO_REQUEST[protocol])
        if not is_echo or len(request) < _HEADER_SIZE or program.engine_socket is None:
            return False
        route = self._neighbours.route(program, packets.table_form(packet.destination), 0, ICMP)
        if isinstance(route, Deny):
            program.refuse(packet, Reason.POLICY)
            return True
        if route is None or len(address := packets.packed(route)) != len(packet.source):
            return False
        try:
            pinger = self._pingers.get((program, protocol)) or self._open(program, protocol)
            pinger.idle_timer.start(IDLE_TIMEOUT)
            pinger.sock.sendto(request, (packets.text(address), 0))
        except OSError:
            return False
        pinger.targets[address + request[4:6]] = packet.destination, packet.source
        return True

    def _open(self, program: RelayProgram, protocol: int) -> _Pinger:
        family = socket.AF_INET if protocol == ICMP else socket.AF_INET6
        with program.outer_network():
            sock = socket.socket(family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, protocol)
        pinger = _Pinger(sock, Timer(self._loop, partial(self._close, program, protocol)))
        self._pingers[program, protocol] = pinger
        self._loop.watch(sock.fileno(), select.EPOLLIN, partial(self._on_reply, program, pinger))
        return pinger

    def _on_reply(self, program: RelayProgram, pinger: _Pinger, _events: int) -> None:
        sock = pinger.sock
        with suppress(OSError):  # nothing more to read
            for _ in range(_READS_PER_EVENT):
                reply, (sender, *_) = sock.recvfrom(1 << 16)
                if sock.proto == ICMP:  # only there, the IP header comes too
                    reply = reply[(reply[0] & 15) * 4 :]
                addresses = pinger.targets.get(socket.inet_pton(sock.family, sender) + reply[4:6])
                if addresses is not None and reply.startswith(_ECHO_REPLY[sock.proto]):
                    program.write(packets.icmp(*addresses, reply))

    def detach(self, program: RelayProgram) -> None:
        for protocol in (ICMP, ICMPV6):
            self._close(program, protocol)

    def _close(self, program: RelayProgram, protocol: int) -> None:
        if (pinger := self._pingers.pop((program, protocol), None)) is not None:
            pinger.idle_timer.cancel()
            self._loop.forget(pinger.sock.fileno())
            pinger.sock.close()
