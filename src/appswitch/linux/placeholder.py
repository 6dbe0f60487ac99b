"""A TCP socket that stays in SYN_SENT until it is told to connect or to fail.

It connects to a loopback port that its *peer* socket has bound, behind a socket filter that drops every reply. To
poll(), send() and recv() it is any socket whose connect() is in progress. Without the filter, a SYN from the peer
completes a simultaneous open (RFC 9293, 3.5). No listener is involved, and no privilege.
"""

from __future__ import annotations

import _socket
import ctypes
import errno
import socket
import struct
from contextlib import ExitStack, closing, suppress
from socket import AF_INET, AF_INET6, SOL_SOCKET

from appswitch.linux.sockopt import SO_PEERNAME

LOOPBACK = "127.0.0.1"
_STREAM = int(socket.SOCK_STREAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
_SO_ATTACH_FILTER, _SO_DETACH_FILTER = 26, 27
_RETURN_ZERO = ctypes.create_string_buffer(struct.pack("HBBI", 0x06, 0, 0, 0))
_DROP_ALL = struct.pack("HP", 1, ctypes.addressof(_RETURN_ZERO))  # struct sock_fprog


def new_peer(port: int = 0) -> _socket.socket:
    """Raises OSError."""
    with ExitStack() as on_failure:
        peer = on_failure.enter_context(closing(_socket.socket(AF_INET, _STREAM)))
        peer.bind((LOOPBACK, port))
        on_failure.pop_all()
    return peer


def begin(sock: _socket.socket, peer: _socket.socket) -> None:
    """Make a new, non-blocking socket a placeholder. Raises OSError."""
    sock.setsockopt(SOL_SOCKET, _SO_ATTACH_FILTER, _DROP_ALL)
    host = LOOPBACK
    if sock.family == AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        host = f"::ffff:{LOOPBACK}"
    if (code := sock.connect_ex((host, peer.getsockname()[1]))) != errno.EINPROGRESS:
        raise OSError(code, "connect")


def peer_port(sock: _socket.socket) -> int:
    """Raises OSError unless the socket is connecting or connected."""
    return int.from_bytes(sock.getsockopt(SOL_SOCKET, SO_PEERNAME, 16 if sock.family == AF_INET else 28)[2:4])


def connect(sock: _socket.socket, peer: _socket.socket) -> None:
    """Connect the two. The peer becomes writable when that is complete, usually at once. Raises OSError."""
    sock.setsockopt(SOL_SOCKET, _SO_DETACH_FILTER, 0)
    if (code := peer.connect_ex((LOOPBACK, sock.getsockname()[1]))) not in (0, errno.EINPROGRESS):
        raise OSError(code, "connect")


def fail(sock: _socket.socket) -> None:
    """End its connect() with ECONNRESET, and with the poll events of a refusal."""
    for _ in range(2):  # the first aborts the connect, the second marks both directions as closed
        with suppress(OSError):
            sock.shutdown(socket.SHUT_RDWR)


def is_port_in_use(port: int) -> bool:
    """False proves that the placeholder with this local port has been closed."""
    try:
        new_peer(port).close()
    except OSError:
        return True
    return False
