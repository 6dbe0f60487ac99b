"""Sends and receives several UDP datagrams of one size in one system call (UDP_SEGMENT and UDP_GRO in udp(7))."""

import _socket
import errno
import socket
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, Final

from appswitch.linux.sockets import ip_header

_UDP_SEGMENT = 103
_UDP_GRO = 104
_MAX_DATAGRAM = 65535
#: Positions in a control message of recvmsg().
_LEVEL: Final = 0
_DATA: Final = 2
_CONTROL_SIZE = socket.CMSG_SPACE(4)
_BOTH_CONTROL_SIZE = _CONTROL_SIZE + ip_header.CONTROL_SIZE
#: The control messages of most datagrams, which need no parsing: a traffic class of 0 in either family, and no batch.
_UNMARKED = ([(socket.IPPROTO_IP, socket.IP_TOS, bytes(1))], [(socket.IPPROTO_IPV6, socket.IPV6_TCLASS, bytes(4))])

#: The limits on a batch that every kernel accepts: its datagrams, and their total bytes.
MAX_BATCH_COUNT = 64
MAX_BATCH_BYTES = 65507
#: The errors with which a route refuses a batch: its MTU is too small, or its device cannot compute checksums.
REFUSALS = (errno.EINVAL, errno.EMSGSIZE, errno.EIO)


def batch_capacity(size: int) -> int:
    """Return how many datagrams of this size fit into one batch. Empty ones cannot share a batch."""
    return max(1, min(MAX_BATCH_COUNT, MAX_BATCH_BYTES // size)) if size else 1


def group(payloads: Sequence[bytes], max_size: int) -> Iterator[Sequence[bytes]]:
    """Divide datagrams into batches for `send`, in their order. Those of more than `max_size` bytes stay single."""
    start = 0
    while start < len(payloads):
        size = len(payloads[start])
        end = start + 1
        if end < len(payloads) and size <= max_size:
            limit = min(len(payloads), start + batch_capacity(size))
            while end < limit and len(payloads[end]) == size:
                end += 1
            if end < limit and 0 < len(payloads[end]) < size:
                end += 1
        yield payloads[start:end]
        start = end


def send(sock: _socket.socket, payloads: Sequence[bytes], address: Any) -> None:
    """Send one datagram, or a batch in which only the last may be shorter than the first. Raises OSError."""
    if len(payloads) == 1:
        sock.sendto(payloads[0], address)
    else:
        sock.sendmsg(
            payloads, [(socket.IPPROTO_UDP, _UDP_SEGMENT, len(payloads[0]).to_bytes(2, sys.byteorder))], 0, address
        )


def receive_batches(sock: _socket.socket, *, is_allowed: bool = True) -> None:
    """Allow the kernel to join the datagrams for a socket. Only `receive` can tell them apart again."""
    with suppress(OSError):  # the kernel lacks the option
        sock.setsockopt(socket.IPPROTO_UDP, _UDP_GRO, is_allowed)


def receive(sock: _socket.socket) -> tuple[bytes, int, Any]:
    """Return the next data, the size of its datagrams if it is a batch or else 0, and its sender. Raises OSError."""
    data, control, _, sender = sock.recvmsg(_MAX_DATAGRAM, _CONTROL_SIZE)
    return data, int.from_bytes(control[0][_DATA], sys.byteorder) if control else 0, sender


def receive_with_traffic_class(sock: _socket.socket) -> tuple[bytes, int, tuple[Any, int]]:
    """Like `receive`, but pair the sender with the traffic class. It needs `ip_header.receive_traffic_class`."""
    data, control, _, sender = sock.recvmsg(_MAX_DATAGRAM, _BOTH_CONTROL_SIZE)
    if control in _UNMARKED:
        return data, 0, (sender, 0)
    is_batch = control and control[0][_LEVEL] == socket.IPPROTO_UDP  # UDP's messages precede those of IP
    segment = int.from_bytes(control[0][_DATA], sys.byteorder) if is_batch else 0
    return data, segment, (sender, ip_header.traffic_class_in(control))
