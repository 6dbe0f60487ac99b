"""Reads the error queue of an IP socket: IP_RECVERR in ip(7), and IPV6_RECVERR in ipv6(7)."""

import _socket
import socket
import struct
from typing import NamedTuple

from appswitch.linux.sockets import sockopt

#: The origins of the errors that an ICMP or ICMPv6 message has reported.
FROM_ICMP, FROM_ICMPV6 = 2, 3
_OPTIONS: dict[int, tuple[int, int]] = {
    socket.AF_INET: (socket.IPPROTO_IP, sockopt.IP_RECVERR),
    socket.AF_INET6: (socket.IPPROTO_IPV6, sockopt.IPV6_RECVERR),
}
#: The start of struct sock_extended_err: errno, origin, ICMP type and code, and MTU.
_EXTENDED_ERROR = struct.Struct("=IBBBxI")
#: By origin: where the address of the error's sender is, in the socket address after struct sock_extended_err.
_OFFENDER = {FROM_ICMP: slice(20, 24), FROM_ICMPV6: slice(24, 40)}
#: An ICMP error quotes no more of a datagram than this.
_MAX_QUOTED = 1280


class QueuedError(NamedTuple):
    """An error about a datagram. `sender` is the packed address that has reported it, or empty for a local error."""

    errno: int
    origin: int
    type: int
    code: int
    mtu: int
    sender: bytes
    destination: tuple[str, int]
    quoted: bytes


def receive_errors(sock: _socket.socket) -> None:
    sock.setsockopt(*_OPTIONS[sock.family], 1)


def read(sock: _socket.socket, limit: int) -> list[QueuedError]:
    """Remove and return up to `limit` errors."""
    errors = []
    for _ in range(limit):
        try:
            quoted, control, _, address = sock.recvmsg(_MAX_QUOTED, 512, socket.MSG_ERRQUEUE)
        except OSError, ValueError:  # the queue is empty, or the socket is closed
            break
        for level, kind, data in control:
            if (level, kind) in _OPTIONS.values() and address:
                number, origin, icmp_type, code, mtu = _EXTENDED_ERROR.unpack_from(data)
                sender = data[_OFFENDER.get(origin, slice(0))]
                errors.append(QueuedError(number, origin, icmp_type, code, mtu, sender, address[:2], quoted))
    return errors
