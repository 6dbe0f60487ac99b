"""Forwards UDP conversations with outside addresses through sockets of the host, like a NAT.

Filtering is address-dependent: only addresses to which a program's socket has sent may reply, but from any port.
"""

import errno
import logging
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

from appswitch.dns.forward import Stats
from appswitch.linux.events.event_loop import EventLoop
from appswitch.relay.egress.sockets import Address, EgressSocket, EgressSockets
from appswitch.relay.packets import batches, packets
from appswitch.relay.packets.packets import Packet, Reason
from appswitch.relay.program import RelayProgram
from appswitch.relay.recovery.kept_sockets import KeptSockets
from appswitch.relay.udp.conntrack import FlowTable, Hop, Key, Owner, UdpFlow

log = logging.getLogger("appswitch.relay")


class OutsidePeer(NamedTuple):
    """An outside address, and the host's socket through which the program talks to it."""

    egress_socket: EgressSocket
    address: Address


class EgressConversations:
    """The outside conversations of all programs. Each has one hop (an entry of the conntrack table `flows`).

    A hop's `to` is an `OutsidePeer`, and its `rewrite` has the addresses and ports of replies. `is_open` returns
    whether a program still has the sending socket.
    """

    def __init__(
        self, loop: EventLoop, flows: FlowTable, stats: Stats, kept: KeptSockets, is_open: Callable[[Owner, Key], bool]
    ) -> None:
        self._flows, self._stats, self._is_open = flows, stats, is_open
        self._egress_sockets = EgressSockets(
            loop,
            stats,
            kept,
            self._on_receive,
            self._on_unreachable,
            self._has_socket,
            self._drop_flows,
            self._count_lost,
            self._on_time_exceeded,
        )

    def begin(self, program: RelayProgram, packet: Packet, now: float, to: bytes = b"") -> Hop | None:
        """Start a conversation, with the address `to` in place of the packet's if that is given.

        On failure, send the program an ICMP error and return None.
        """
        sent = packet.four_tuple
        flow = self._flows.create(program.id, now)  # first, because an eviction may close a socket
        host_port = self._flows.preferred_port(program.id, key := sent.key(), 0)
        try:
            egress_socket = self._egress_sockets.get(program, sent.source, sent.source_port, host_port)
        except OSError as error:
            self._flows.drop(flow)
            self._stats.add("refused")
            program.refuse(packet, Reason.HOST)
            if error.errno in (errno.EMFILE, errno.ENFILE):
                log.error("out of file descriptors (%s): datagrams do not leave until some are closed", error.strerror)
            return None
        if program.forbids_fragments(sent):
            egress_socket.forbid_fragments(True)
        host = packets.text(to or sent.destination)
        peer = OutsidePeer(egress_socket, (host, sent.port))
        hop = self._flows.add_hop(flow, program.id, key, peer, sent.reversed())
        egress_socket.peers[host][sent.port] = hop
        self._stats.add("egress")
        return hop

    def send(self, hop: Hop, payloads: Sequence[bytes], traffic_class: int, hop_limit: int, now: float) -> None:
        """Send a datagram, or the datagrams of a batch. If that fails, send the program an ICMP error."""
        if not payloads:
            return
        egress_socket, address = hop.to
        try:
            egress_socket.set_header(traffic_class, hop_limit)
        except OSError:  # IPv4 has no hop limit of 0
            return
        self._stats.add("datagrams", len(payloads))
        code = self._egress_sockets.send(egress_socket, address, payloads, now)
        if code == errno.EMSGSIZE and not self._refuse_too_long(egress_socket, hop):
            egress_socket.forbid_fragments(False)
            code = self._egress_sockets.send(egress_socket, address, payloads, now)
        if code:
            self._report_error(egress_socket.program, hop, code)

    def _refuse_too_long(self, egress_socket: EgressSocket, hop: Hop) -> bool:
        """Tell the program the path's MTU, as a router would. Return False if its socket allows fragments.

        The socket is checked again, because its option may have changed, or another socket may have its port by now.
        """
        assert hop.rewrite is not None
        program, sent = egress_socket.program, hop.rewrite.reversed()
        if not program.forbids_fragments(sent):
            return False
        if egress_socket.reported_mtu:
            program.write(packets.too_big(sent, egress_socket.reported_mtu))
        return True

    def _on_receive(self, egress_socket: EgressSocket, address: Address, data: bytes, segment: int, tos: int) -> None:
        """Deliver a datagram from outside to the program, or a batch of datagrams of `segment` bytes."""
        host, port = address
        if not (ports := egress_socket.peers.get(host)):
            return
        # If the port is new, the program's reply will start a new conversation.
        hop: Hop = ports.get(port) or next(iter(ports.values()))
        reverse = hop.rewrite
        assert reverse is not None
        hop.flow.last_seen = egress_socket.last_used = time.monotonic()
        reply = packets.udp(reverse.source, port, reverse.destination, reverse.port, data, tos, with_checksum=False)
        if reply is not None:
            count = batches.count(len(data), segment)
            self._stats.add("datagrams", count)
            egress_socket.program.write(reply, packets.deferred_checksum(reply, segment))
            self._egress_sockets.on_delivered(egress_socket, count)

    def _on_unreachable(self, egress_socket: EgressSocket, address: Address, code: int) -> None:
        host, port = address
        if (hop := egress_socket.peers.get(host, {}).get(port)) is not None:
            self._report_error(egress_socket.program, hop, code)

    def _on_time_exceeded(self, egress_socket: EgressSocket, address: Address, payload: bytes, router: bytes) -> None:
        """Tell the program which router has dropped its datagram, as traceroute expects."""
        host, port = address
        if (hop := egress_socket.peers.get(host, {}).get(port)) is not None:
            egress_socket.program.write(packets.time_exceeded(hop.rewrite.reversed(), payload, router))

    def _report_error(self, program: RelayProgram, hop: Hop, code: int) -> None:
        assert hop.rewrite is not None
        if code != errno.EMSGSIZE:
            program.refuse_earlier(hop.rewrite.reversed(), Reason.PORT if code == errno.ECONNREFUSED else Reason.HOST)

    def on_hop_removed(self, to: object) -> None:
        """Forget a removed hop's peer, and close its socket if that was the last peer."""
        if isinstance(to, OutsidePeer):
            (host, port), peers = to.address, to.egress_socket.peers
            peers[host].pop(port, None)
            if not peers[host]:
                del peers[host]
            if not peers:
                self._egress_sockets.close(to.egress_socket)

    def _has_socket(self, egress_socket: EgressSocket) -> bool:
        """Return whether the program still has the socket that this one stands for."""
        return any(self._is_open(*key) for flow in _flows(egress_socket) for key in flow.keys)

    def _count_lost(self, egress_socket: EgressSocket) -> None:
        self._stats.add("udp_evicted", len(_flows(egress_socket)))

    def _drop_flows(self, egress_socket: EgressSocket) -> None:
        """Drop all of the socket's conversations, which closes it."""
        for flow in _flows(egress_socket):
            self._flows.drop(flow)

    def release(self, namespace_id: int, port: int) -> None:
        """Close the sockets that use this port in the namespace that an engine made for a container."""
        for each in self._egress_sockets.all():
            if namespace_id and each.program.namespace_id == namespace_id and each.host_port == port:
                self._drop_flows(each)

    def close(self) -> None:
        for egress_socket in self._egress_sockets.all():
            self._drop_flows(egress_socket)


def _flows(egress_socket: EgressSocket) -> list[UdpFlow]:
    return [hop.flow for ports in egress_socket.peers.values() for hop in ports.values()]
