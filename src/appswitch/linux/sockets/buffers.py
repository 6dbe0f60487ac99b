"""Enlarges the buffers of a datagram socket, and reads how many packets did not fit."""

import _socket
import struct
from socket import SOL_SOCKET

from appswitch.linux.sockets.sockopt import SO_RCVBUF, SO_RCVBUFFORCE, SO_SNDBUF, SO_SNDBUFFORCE

#: The bytes that each buffer may hold, including the kernel's overhead. That is about 10,000 short datagrams.
BUFFER_SIZE = 8 << 20
_SO_MEMINFO = 55
_MEMINFO_DROPS = struct.Struct("=32xI")


def enlarge(sock: _socket.socket) -> None:
    """Make room for a burst in both directions. Without root, net.core.rmem_max and wmem_max cap the sizes."""
    size = BUFFER_SIZE // 2  # the kernel doubles it
    try:
        sock.setsockopt(SOL_SOCKET, SO_RCVBUFFORCE, size)
        sock.setsockopt(SOL_SOCKET, SO_SNDBUFFORCE, size)
    except PermissionError:
        sock.setsockopt(SOL_SOCKET, SO_RCVBUF, size)
        sock.setsockopt(SOL_SOCKET, SO_SNDBUF, size)


def drops(sock: _socket.socket) -> int:
    """Return how many incoming packets the socket has ever dropped. The count wraps around at 32 bits."""
    return int(_MEMINFO_DROPS.unpack(sock.getsockopt(SOL_SOCKET, _SO_MEMINFO, _MEMINFO_DROPS.size))[0])
