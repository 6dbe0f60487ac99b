"""Sets and reads two fields of a datagram socket's IP headers: the traffic class with its ECN mark, and the hop limit.

IPv4 calls them TOS and TTL.
"""

import _socket
import socket
import sys
from collections.abc import Iterable

#: The hop limit of a new network namespace. A datagram that has it leaves with the default of the outer network.
DEFAULT_HOP_LIMIT = 64
#: The space for the control message with a received traffic class or hop limit.
CONTROL_SIZE = socket.CMSG_SPACE(4)

_IP_RECVTTL = 12
_IP_RECVTOS = 13
_IPV6_RECVHOPLIMIT = 51
_IPV6_HOPLIMIT = 52
_IPV6_RECVTCLASS = 66
#: The level and number of each option, by address family.
_TRAFFIC_CLASS: dict[int, tuple[int, int]] = {
    socket.AF_INET: (socket.IPPROTO_IP, socket.IP_TOS),
    socket.AF_INET6: (socket.IPPROTO_IPV6, socket.IPV6_TCLASS),
}
_HOP_LIMIT: dict[int, tuple[int, int]] = {
    socket.AF_INET: (socket.IPPROTO_IP, socket.IP_TTL),
    socket.AF_INET6: (socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS),
}
#: IPv6 has another number for the control message than for the option.
_HOP_LIMIT_MESSAGE = _HOP_LIMIT | {socket.AF_INET6: (socket.IPPROTO_IPV6, _IPV6_HOPLIMIT)}

ControlMessage = tuple[int, int, bytes]


def set_traffic_class(sock: _socket.socket, value: int) -> None:
    sock.setsockopt(*_TRAFFIC_CLASS[sock.family], value)


def set_hop_limit(sock: _socket.socket, value: int) -> None:
    sock.setsockopt(*_HOP_LIMIT[sock.family], -1 if value == DEFAULT_HOP_LIMIT else value)


def control_messages(
    sock: _socket.socket, traffic_class: int, hop_limit: int = DEFAULT_HOP_LIMIT
) -> list[ControlMessage]:
    """Return the control messages with which sendmsg() sets both fields for one datagram."""
    messages = []
    if traffic_class:
        messages.append((*_TRAFFIC_CLASS[sock.family], traffic_class.to_bytes(4, sys.byteorder)))
    if hop_limit != DEFAULT_HOP_LIMIT:
        messages.append((*_HOP_LIMIT_MESSAGE[sock.family], hop_limit.to_bytes(4, sys.byteorder)))
    return messages


def receive_traffic_class(sock: _socket.socket) -> None:
    """Make recvmsg() return each datagram's traffic class, for `traffic_class_in`."""
    if sock.family == socket.AF_INET:
        sock.setsockopt(socket.IPPROTO_IP, _IP_RECVTOS, 1)
    else:
        sock.setsockopt(socket.IPPROTO_IPV6, _IPV6_RECVTCLASS, 1)


def traffic_class_in(control: Iterable[ControlMessage]) -> int:
    """Return the traffic class among a datagram's control messages, or 0."""
    for level, kind, data in control:
        if (level, kind) in _TRAFFIC_CLASS.values():
            return int.from_bytes(data, sys.byteorder)
    return 0


def receive_hop_limit(sock: _socket.socket) -> None:
    """Make recvmsg() return each datagram's hop limit, for `hop_limit_in`."""
    if sock.family == socket.AF_INET:
        sock.setsockopt(socket.IPPROTO_IP, _IP_RECVTTL, 1)
    else:
        sock.setsockopt(socket.IPPROTO_IPV6, _IPV6_RECVHOPLIMIT, 1)


def hop_limit_in(control: Iterable[ControlMessage]) -> int:
    """Return the hop limit among a datagram's control messages, or the default."""
    for level, kind, data in control:
        if (level, kind) in _HOP_LIMIT_MESSAGE.values():
            return int.from_bytes(data, sys.byteorder)
    return DEFAULT_HOP_LIMIT
