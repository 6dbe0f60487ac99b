"""Carries a container's IPv4 multicast and broadcast over its engine's network (Docker's bridge, for example).

The relay joins the container's groups in its engine namespace, where `engine_ports.py` then
receives their datagrams. What the container sends is sent again from there.
"""

import logging
import socket
import struct
from contextlib import ExitStack, suppress
from functools import partial

from appswitch.features.containers.relay.engine_ports import EnginePorts
from appswitch.linux.network import proc_net
from appswitch.linux.sockets.sockopt import IP_PKTINFO
from appswitch.model.routing.results import Deny
from appswitch.model.service import UDP
from appswitch.relay.packets import packets
from appswitch.relay.packets.packets import Packet
from appswitch.relay.program import RelayProgram
from appswitch.relay.udp.bound_ports import BoundPorts
from appswitch.relay.udp.recording import ConversationRecorder
from appswitch.table.routes import Routes

log = logging.getLogger("appswitch.relay")

#: The limit on one container's memberships. Further groups receive nothing, and the log says so.
MAX_GROUPS = 256
#: struct ip_mreqn and struct in_pktinfo.
_MREQN = struct.Struct("=4s4xI")
_PKTINFO = struct.Struct("=4x4s4x")
_TTL_OFFSET = 8

#: A device's name, and a packed group address.
Membership = tuple[str, bytes]


class Multicast:
    """Sends for all containers, and keeps their memberships."""

    def __init__(self, routes: Routes, recorder: ConversationRecorder, bound: BoundPorts, ports: EnginePorts) -> None:
        self._routes = routes
        self._recorder = recorder
        self._bound_ports = bound
        self._engine_ports = ports
        #: Each membership has a socket of its own, because the kernel allows only 20 on one.
        self._joined: dict[RelayProgram, dict[Membership, socket.socket]] = {}

    def on_packet(self, program: RelayProgram, packet: Packet) -> None:
        """Handle a packet that a program has sent to a group or to a broadcast address."""
        if not program.has_multicast or packet.source not in program.engine_addresses or len(packet.source) != 4:
            return
        if packet.protocol == socket.IPPROTO_IGMP:  # it has joined or left a group
            self.update_groups(program)
        elif packet.payloads and self._is_allowed(program, packet):
            with suppress(OSError):  # the datagram is lost, as on any network
                self._send(program, packet)

    def _is_allowed(self, program: RelayProgram, packet: Packet) -> bool:
        """Apply the sender's policy for outside addresses. Each receiver applies its own to the sender's identity."""
        lookup = self._routes.lookup(
            program.caller, packets.table_form(packet.destination), packet.port, UDP, known=False
        )
        if isinstance(decision := self._routes.decide(program.caller, lookup), Deny):
            self._recorder.begin()
            self._recorder.rejected(program, packet, decision)
        return not isinstance(decision, Deny)

    def _send(self, program: RelayProgram, packet: Packet) -> None:
        sent = packet.four_tuple
        if self._engine_ports.socket_at(program, sent.source_port) is None:
            self._bound_ports.serve(program, sent.source_port)  # the answers come from any address
        with ExitStack() as stack:
            if (sock := self._engine_ports.socket_at(program, sent.source_port)) is None:  # it is connected, or closed
                create = partial(socket.socket, socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
                sock = stack.enter_context(program.open_outside(create, sent.source_port))
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_LOOP, 0)  # its own namespace has done that
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, packet.raw[_TTL_OFFSET])
            source = [(socket.IPPROTO_IP, IP_PKTINFO, _PKTINFO.pack(sent.source))]  # this also selects the device
            for payload in packet.payloads:
                sock.sendmsg([payload], source, 0, (packets.text(sent.destination), sent.port))

    def update_groups(self, program: RelayProgram) -> None:
        """Join and leave groups in the engine namespace to match those of the program's own namespace."""
        if not program.has_multicast:
            return
        try:
            with program.own_network():
                wanted = proc_net.multicast_memberships()
        except OSError:  # the kernel has no multicast
            return
        if len(wanted) > MAX_GROUPS:
            log.warning("%s has joined %d multicast groups: it receives only %d", program.name, len(wanted), MAX_GROUPS)
            wanted = set(sorted(wanted)[:MAX_GROUPS])
        joined = self._joined.setdefault(program, {})
        for membership in joined.keys() - wanted:
            joined.pop(membership).close()
        for device, group in wanted - joined.keys():
            try:
                joined[device, group] = _join(program, device, group)
            except OSError as error:
                log.warning("%s receives nothing of the group %s: %s", program.name, packets.text(group), error)

    def detach(self, program: RelayProgram) -> None:
        for sock in self._joined.pop(program, {}).values():
            sock.close()


def _join(program: RelayProgram, device: str, group: bytes) -> socket.socket:
    """Return a socket that keeps a device of the engine namespace in a group. Raises OSError."""
    with program.outer_network(), ExitStack() as on_failure:
        sock = on_failure.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, _MREQN.pack(group, socket.if_nametoindex(device)))
        on_failure.pop_all()
    return sock
