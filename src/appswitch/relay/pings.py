"""A container's ICMP echo requests go out by its engine's network, as under runc. IPv4 only."""

from __future__ import annotations

import select
import socket
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from appswitch.linux.event_loop import EventLoop
from appswitch.linux.timers import Timer
from appswitch.model.routing.decision import Deny
from appswitch.relay import packets
from appswitch.relay.packets import ICMP, Packet, Reason
from appswitch.relay.program import Program, Write

_REQUEST, _REPLY = b"\x08\0", b"\0\0"
_HEADER = 8
#: Seconds without a request after which a program's socket is closed.
IDLE = 30.0
#: Pairs of a destination and an identifier for which one program may await replies.
MAX_TARGETS = 1024
_BATCH = 64


@dataclass(slots=True)
class _Pinger:
    """`targets`: the addresses of a request as the program sent it, by the real destination and the identifier."""

    sock: socket.socket
    idle: Timer
    targets: dict[bytes, tuple[bytes, bytes]] = field(default_factory=dict)


class Pings:
    """`route`: see `Neighbours.route`. Rules with ports or a protocol do not apply."""

    def __init__(
        self, loop: EventLoop, route: Callable[[Program, bytes, int, int], bytes | Deny | None], write: Write
    ) -> None:
        self._loop, self._route, self._write = loop, route, write
        self._pingers: dict[Program, _Pinger] = {}

    def carry(self, program: Program, packet: Packet) -> bool:
        """Whether the packet is an echo request that has been sent on or denied."""
        request = packet.transport
        is_echo = packet.protocol == ICMP and request.startswith(_REQUEST) and len(request) >= _HEADER
        if not is_echo or packet.partial or len(packet.source) != 4 or program.engine is None:
            return False
        found = self._route(program, packets.stored(packet.destination), 0, ICMP)
        if isinstance(found, Deny):
            if (refusal := packets.unreachable(packet, Reason.POLICY)) is not None:
                self._write(program, refusal)
            return True
        if found is None:
            return False
        address = packets.packed(found)
        try:
            pinger = self._pingers.get(program) or self._open(program)
            pinger.idle.start(IDLE)
            pinger.sock.sendto(request, (packets.text(address), 0))
        except OSError:
            return False
        if len(pinger.targets) >= MAX_TARGETS:
            del pinger.targets[next(iter(pinger.targets))]
        pinger.targets[address + request[4:6]] = packet.destination, packet.source
        return True

    def _open(self, program: Program) -> _Pinger:
        with program.outer_network():
            sock = socket.socket(socket.AF_INET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, ICMP)
        pinger = self._pingers[program] = _Pinger(sock, Timer(self._loop, partial(self.detach, program)))
        self._loop.watch(sock.fileno(), select.EPOLLIN, partial(self._on_reply, program, pinger))
        return pinger

    def _on_reply(self, program: Program, pinger: _Pinger, _events: int) -> None:
        with suppress(OSError):  # nothing more to read
            for _ in range(_BATCH):
                reply = packets.parse(pinger.sock.recv(1 << 16))
                if reply is None or not reply.transport.startswith(_REPLY):
                    continue
                if (ends := pinger.targets.get(reply.source + reply.transport[4:6])) is not None:
                    self._write(program, packets.icmp(*ends, reply.transport))

    def detach(self, program: Program) -> None:
        if (pinger := self._pingers.pop(program, None)) is not None:
            pinger.idle.cancel()
            self._loop.forget(pinger.sock.fileno())
            pinger.sock.close()
