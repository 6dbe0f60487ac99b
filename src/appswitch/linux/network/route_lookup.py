"""Asks a network namespace which route a packet would take, as `ip route get` does (rtnetlink(7))."""

import errno
import os
import socket
import sys
from typing import NamedTuple

from appswitch.linux.network import netlink_frames as frames
from appswitch.linux.network.netlink import RTA_DST, RTA_OIF, RTM_NEWROUTE, RTMSG, RTN_LOCAL, RTN_THROW

_RTM_GETROUTE = RTM_NEWROUTE + 2
_RTA_SRC, _RTA_MARK, _RTA_UID, _RTA_IP_PROTO, _RTA_DPORT = 2, 16, 25, 27, 29
#: The error of connect() for each type of route that leads nowhere: blackhole, unreachable, prohibit and throw.
_ERRORS = {6: errno.EINVAL, 7: errno.EHOSTUNREACH, 8: errno.EACCES, RTN_THROW: errno.ENETUNREACH}


class RouteQuery(NamedTuple):
    """All that routing rules can select by. Addresses have 4 or 16 bytes, and `device` is the one to send by, or 0."""

    destination: bytes
    protocol: int
    port: int
    source: bytes = b""
    device: int = 0
    mark: int = 0
    uid: int = 0

    @property
    def family(self) -> int:
        return socket.AF_INET if len(self.destination) == 4 else socket.AF_INET6


class FoundRoute(NamedTuple):
    """The index of the device by which the packet leaves, unless it `is_local`, or is refused with an `error`."""

    device: int = 0
    is_local: bool = False
    error: int = 0


def find(route_socket: socket.socket, query: RouteQuery) -> FoundRoute:
    """Look a route up through a socket that nobody else reads. The kernel answers at once. Raises OSError."""
    numbers = {RTA_OIF: query.device, _RTA_MARK: query.mark, _RTA_UID: query.uid}
    fields = {key: number.to_bytes(4, sys.byteorder) for key, number in numbers.items()}
    fields |= {RTA_DST: query.destination, _RTA_IP_PROTO: bytes([query.protocol]), _RTA_DPORT: query.port.to_bytes(2)}
    if query.source:
        fields[_RTA_SRC] = query.source
    request = RTMSG.pack(query.family, 8 * len(query.destination), 8 * len(query.source), 0, 0, 0, 0, 0, 0)
    request += b"".join(frames.attribute(key, value) for key, value in fields.items())
    route_socket.send(frames.pack(_RTM_GETROUTE, frames.REQUEST, request, 1), socket.MSG_DONTWAIT)
    for kind, _, body in frames.messages(route_socket.recv(1 << 16, socket.MSG_DONTWAIT)):
        if kind == frames.ERROR:
            return FoundRoute(error=frames.error_number(body))
        *_, route_type, _ = RTMSG.unpack_from(body)
        device = int.from_bytes(frames.attributes(body, RTMSG.size).get(RTA_OIF, b""), sys.byteorder)
        return FoundRoute(device, route_type == RTN_LOCAL, _ERRORS.get(route_type, 0))
    raise OSError(errno.EIO, os.strerror(errno.EIO))
