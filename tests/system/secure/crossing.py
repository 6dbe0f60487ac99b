"""A network on which WireGuard's handshakes cross, as they do by chance when two hosts begin at the same time."""

import socket
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

from system.secure.using import TUNNEL_PORT

#: The types of a handshake's two messages.
_INITIATION, _RESPONSE = b"\1\0\0\0", b"\2\0\0\0"
#: WireGuard repeats no handshake within 5 s by itself. An initiation that comes sooner after a crossing is not held.
_QUIET_TIME = 4.5
_LATENCY = 0.05
_IP_HEADER, _HEADERS = 20, 28


@contextmanager
def crossing_handshakes(lab):
    """Hold each initiation until the opposite one is under way. Yield a list that gets the time of each crossing."""
    crossings, stop = [], threading.Event()
    with ExitStack() as stack:
        inlets = {}
        for host in lab:
            inlet = host.namespace.call(lambda: socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_RAW))
            inlets[socket.inet_aton(host.address)] = stack.enter_context(inlet)
            host.namespace.drop(f"iifname eth0 udp dport {TUNNEL_PORT} @th,64,8 {{ 1, 2 }}")
        stack.callback(lab.heal)
        packets = stack.enter_context(lab.capture())
        carrying = stack.enter_context(ThreadPoolExecutor(1)).submit(_carry, packets, inlets, crossings, stop)
        stack.callback(stop.set)
        yield crossings
    carrying.result()


def _carry(packets, inlets, crossings, stop):
    """Deliver the handshakes that the hosts' firewalls drop."""

    def deliver(packet):
        without_checksum = packet[: _HEADERS - 2] + bytes(2) + packet[_HEADERS:]  # a veth leaves it unfinished
        inlets[packet[16:20]].sendto(without_checksum, (socket.inet_ntoa(packet[16:20]), 0))

    held, crossed_at = {}, {}
    while not stop.wait(_LATENCY):
        for packet in packets():
            kind, source, destination = _message_type(packet), packet[12:16], packet[16:20]
            pair = frozenset((source, destination))
            is_quiet = pair in crossed_at and time.monotonic() - crossed_at[pair] < _QUIET_TIME
            if kind == _RESPONSE or (kind == _INITIATION and is_quiet):
                deliver(packet)
            elif kind == _INITIATION and (opposite := held.pop((destination, source), None)):
                deliver(opposite)
                deliver(packet)
                crossed_at[pair] = time.monotonic()
                crossings.append(crossed_at[pair])
            elif kind == _INITIATION:
                held[source, destination] = packet


def _message_type(packet):
    """Return the first bytes of a WireGuard message, or None for any other packet."""
    is_udp = packet[0] >> 4 == 4 and packet[9] == socket.IPPROTO_UDP
    if is_udp and struct.unpack_from("!HH", packet, _IP_HEADER) == (TUNNEL_PORT, TUNNEL_PORT):
        return packet[_HEADERS : _HEADERS + len(_INITIATION)]
    return None
