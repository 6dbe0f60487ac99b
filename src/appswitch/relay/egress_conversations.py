"""Conversations with addresses outside the table, by sockets of the host's.

Whom a program has sent something from one of its sockets may answer there, from whatever port; nobody else.
"""

from __future__ import annotations

import errno
import logging
import struct
import time
from collections.abc import Callable
from typing import NamedTuple

from appswitch.dns.forward import Stats
from appswitch.linux.event_loop import EventLoop
from appswitch.relay import packets
from appswitch.relay.conntrack import Change, Flow, Flows, Hop, Key, Owner
from appswitch.relay.egress_sockets import Address, EgressSocket, EgressSockets
from appswitch.relay.packets import Packet, Reason
from appswitch.relay.program import Program, Write

log = logging.getLogger("appswitch.relay")


class Peer(NamedTuple):
    """Somebody outside, and by which socket he is talked with."""

    outlet: EgressSocket
    address: Address


class EgressConversations:
    """Shares the `flows` with Datagrams: `to` of its hops is a Peer, `change` what comes back gets.

    `deliver` writes a packet to a program, `refuse` an ICMP error about one of its packets. `is_open`: see Flows.
    """

    def __init__(
        self,
        loop: EventLoop,
        flows: Flows,
        stats: Stats,
        deliver: Write,
        refuse: Callable[[Program, Packet, Reason], None],
        is_open: Callable[[Owner, Key], bool],
    ) -> None:
        self._flows, self._stats, self._deliver, self._refuse = flows, stats, deliver, refuse
        self._is_open = is_open
        self._egress_sockets = EgressSockets(loop, self._heard, self._has_socket, self._silent)

    def begin(self, program: Program, packet: Packet, key: bytes, now: float) -> Hop | None:
        """A conversation begins; None when it cannot, which the program has been told."""
        source_port, port = struct.unpack_from("!HH", packet.raw, packet.at)
        flow = self._flows.begin(program.id, now)  # which may close a socket
        try:
            outlet = self._egress_sockets.get(program, packet.source, source_port)
        except OSError as error:
            self._flows.drop(flow)
            self._stats.add("refused")
            self._refuse(program, packet, Reason.NOBODY)
            if error.errno in (errno.EMFILE, errno.ENFILE):
                log.error("out of file descriptors (%s): datagrams do not leave until some are closed", error.strerror)
            return None
        host = packets.text(packet.destination)
        back = Change(packet.destination, port, packet.source, source_port)
        hop = self._flows.lead(flow, program.id, key, Peer(outlet, (host, port)), back)
        outlet.peers[host][port] = hop
        self._stats.add("egress")
        return hop

    def send(self, program: Program, packet: Packet, hop: Hop, now: float) -> None:
        """A program's datagram goes out."""
        outlet, address = hop.to
        for payload in packet.payloads:
            self._stats.add("datagrams")
            code = self._egress_sockets.send(outlet, address, payload, packets.traffic_class(packet), now)
            if code:
                self._complain(program, hop, code)
                return

    def _heard(self, outlet: EgressSocket, address: Address, payload: bytes | None, code: int) -> None:
        """The host's network has answered, or a stranger has sent something."""
        host, port = address
        ports = outlet.peers.get(host)
        if not ports:
            return
        hop: Hop | None = ports.get(port)
        if payload is None:
            if hop is not None:
                self._complain(outlet.program, hop, code)
            return
        if hop is None:  # what is said to this port in turn begins a conversation
            hop = next(iter(ports.values()))
        back = hop.change
        assert back is not None
        hop.flow.seen = outlet.used = time.monotonic()
        answer = packets.udp(back.source, port, back.destination, back.port, payload, summed=False)
        if answer is not None:
            self._stats.add("datagrams")
            self._deliver(outlet.program, answer, packets.unsummed(answer))

    def _complain(self, program: Program, hop: Hop, code: int) -> None:
        """Tell the program what the host's network said of its datagram, or a former one."""
        back = hop.change
        assert back is not None
        sent = packets.udp(back.destination, back.port, back.source, back.source_port, b"")
        packet = packets.parse(sent) if sent is not None else None
        if packet is not None and code != errno.EMSGSIZE:
            self._refuse(program, packet, Reason.PORT if code == errno.ECONNREFUSED else Reason.NOBODY)

    def ended(self, to: object) -> None:
        """A hop was forgotten."""
        if isinstance(to, Peer):
            (host, port), peers = to.address, to.outlet.peers
            peers[host].pop(port, None)
            if not peers[host]:
                del peers[host]
            if not peers:
                self._egress_sockets.close(to.outlet)

    def _has_socket(self, outlet: EgressSocket) -> bool:
        return any(self._is_open(*key) for flow in _flows(outlet) for key in flow.keys)

    def _silent(self, outlet: EgressSocket) -> None:
        for flow in _flows(outlet):
            self._flows.drop(flow)

    def release(self, sandbox: int, port: int) -> None:
        """Close the sockets that have this port in a sandbox's namespace."""
        for outlet in self._egress_sockets.all():
            if sandbox and outlet.program.sandbox == sandbox and outlet.sock.getsockname()[1] == port:
                self._silent(outlet)

    def close(self) -> None:
        """Close all of the host's sockets."""
        for outlet in self._egress_sockets.all():
            self._silent(outlet)


def _flows(outlet: EgressSocket) -> list[Flow]:
    return [hop.flow for ports in outlet.peers.values() for hop in ports.values()]
