"""Forwards a container's ICMP echo requests over its engine's network, so ping works as under runc. IPv4 only."""

from __future__ import annotations

import select
import socket
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from appswitch.linux.event_loop import EventLoop
from appswitch.linux.timers import Timer
from appswitch.model.routing.results import Deny
from appswitch.relay import packets
from appswitch.relay.neighbours import Neighbours
from appswitch.relay.packets import ICMP, Packet, Reason
from appswitch.relay.program import RelayProgram

_ECHO_REQUEST, _ECHO_REPLY = b"\x08\0", b"\0\0"
_HEADER_SIZE = 8
#: Seconds without a request after which a program's socket is closed.
IDLE_TIMEOUT = 30.0
#: How many (destination, identifier) pairs one program may be awaiting replies for.
MAX_TARGETS = 1024
_READS_PER_EVENT = 64


@dataclass(slots=True)
class _Pinger:
    sock: socket.socket
    idle_timer: Timer
    #: Maps the address actually pinged, followed by the ICMP identifier, to the request's destination and source.
    targets: dict[bytes, tuple[bytes, bytes]] = field(default_factory=dict)


class Pings:
    """Forwards all containers' pings. `neighbours` applies policy, except for rules with ports or a protocol."""

    def __init__(self, loop: EventLoop, neighbours: Neighbours) -> None:
        self._loop, self._neighbours = loop, neighbours
        self._pingers: dict[RelayProgram, _Pinger] = {}

    def forward(self, program: RelayProgram, packet: Packet) -> bool:
        """Forward or deny an echo request. Return False for any other packet, or if it cannot be sent."""
        request = packet.transport
        is_echo = packet.protocol == ICMP and request.startswith(_ECHO_REQUEST) and len(request) >= _HEADER_SIZE
        if not is_echo or packet.is_fragment or len(packet.source) != 4 or program.engine_socket is None:
            return False
        route = self._neighbours.route(program, packets.table_form(packet.destination), 0, ICMP)
        if isinstance(route, Deny):
            program.refuse(packet, Reason.POLICY)
            return True
        if route is None:
            return False
        address = packets.packed(route)
        try:
            pinger = self._pingers.get(program) or self._open(program)
            pinger.idle_timer.start(IDLE_TIMEOUT)
            pinger.sock.sendto(request, (packets.text(address), 0))
        except OSError:
            return False
        if len(pinger.targets) >= MAX_TARGETS:
            del pinger.targets[next(iter(pinger.targets))]
        pinger.targets[address + request[4:6]] = packet.destination, packet.source
        return True

    def _open(self, program: RelayProgram) -> _Pinger:
        with program.outer_network():
            sock = socket.socket(socket.AF_INET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, ICMP)
        pinger = self._pingers[program] = _Pinger(sock, Timer(self._loop, partial(self.detach, program)))
        self._loop.watch(sock.fileno(), select.EPOLLIN, partial(self._on_reply, program, pinger))
        return pinger

    def _on_reply(self, program: RelayProgram, pinger: _Pinger, _events: int) -> None:
        with suppress(OSError):  # nothing more to read
            for _ in range(_READS_PER_EVENT):
                reply = packets.parse(pinger.sock.recv(1 << 16))
                if reply is None or not reply.transport.startswith(_ECHO_REPLY):
                    continue
                if (addresses := pinger.targets.get(reply.source + reply.transport[4:6])) is not None:
                    program.write(packets.icmp(*addresses, reply.transport))

    def detach(self, program: RelayProgram) -> None:
        if (pinger := self._pingers.pop(program, None)) is not None:
            pinger.idle_timer.cancel()
            self._loop.forget(pinger.sock.fileno())
            pinger.sock.close()
