"""A placeholder is a TCP socket that stays in SYN_SENT until we make it connect or fail.

A program has one while the switch makes the real connection. To poll(), send() and recv() it looks like any socket
with a connect() in progress. It connects to a loopback port that its *peer* socket has bound, and ignores the resulting
reset, whose TTL is below the required maximum (IP_MINTTL, ip(7)). Later, a SYN from the peer completes a simultaneous
open (RFC 9293, 3.5). A socket filter would work too, but recent kernels let only root attach one to TCP.
"""

import _socket
import errno
import os
import socket
from contextlib import ExitStack, closing, suppress
from socket import AF_INET, AF_INET6, IP_TTL, IPPROTO_IP, SOL_SOCKET

from appswitch.linux.sockets.sockopt import SO_PEERNAME

LOOPBACK = "127.0.0.1"
_STREAM = int(socket.SOCK_STREAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
_IP_MINTTL, _MAX_TTL = 21, 255
_MAX_SYN_RETRIES = 127


def new_peer(port: int = 0) -> _socket.socket:
    """Return a new peer socket that is bound to this loopback port, or to any. Raises OSError."""
    with ExitStack() as on_failure:
        peer = on_failure.enter_context(closing(_socket.socket(AF_INET, _STREAM)))
        peer.bind((LOOPBACK, port))
        if peer.getsockopt(IPPROTO_IP, IP_TTL) == _MAX_TTL:
            # With this ip_default_ttl, the reset would be accepted. So the peer listens, and ignores the SYN instead.
            peer.setsockopt(IPPROTO_IP, _IP_MINTTL, _MAX_TTL)
            peer.listen(1)
        on_failure.pop_all()
    return peer


def begin(sock: _socket.socket, peer: _socket.socket) -> None:
    """Turn a new, non-blocking socket into a placeholder. Raises OSError."""
    sock.setsockopt(IPPROTO_IP, _IP_MINTTL, _MAX_TTL)
    if _listens(peer):
        sock.setsockopt(IPPROTO_IP, IP_TTL, _MAX_TTL - 1)
    host = LOOPBACK
    if sock.family == AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        host = f"::ffff:{LOOPBACK}"
    if (code := sock.connect_ex((host, peer.getsockname()[1]))) != errno.EINPROGRESS:
        raise OSError(code, "connect")


def prolong(sock: _socket.socket) -> None:
    """Let a placeholder stay in SYN_SENT for about four hours. By default, the kernel gives up after two minutes."""
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_SYNCNT, _MAX_SYN_RETRIES)


def peer_port(sock: _socket.socket) -> int:
    """Return the port of the placeholder's peer. Raises OSError unless it is connecting or connected."""
    sockaddr_size = 16 if sock.family == AF_INET else 28
    return int.from_bytes(sock.getsockopt(SOL_SOCKET, SO_PEERNAME, sockaddr_size)[2:4])  # sin_port


def connect(sock: _socket.socket, peer: _socket.socket) -> None:
    """Connect the placeholder to its peer, which becomes writable when done, usually immediately. Raises OSError."""
    if _listens(peer):
        name = peer.getsockname()
        with closing(_socket.socket(AF_INET, _STREAM)) as new:
            os.dup2(new.fileno(), peer.fileno(), inheritable=False)  # a socket that has listened cannot connect
        peer.bind(name)
    # Until the peer is connecting, a retransmitted SYN gets a reset, which the placeholder must still ignore.
    peer.setsockopt(IPPROTO_IP, IP_TTL, _MAX_TTL)
    if (code := peer.connect_ex((LOOPBACK, sock.getsockname()[1]))) not in (0, errno.EINPROGRESS):
        raise OSError(code, "connect")
    sock.setsockopt(IPPROTO_IP, _IP_MINTTL, 0)


def fail(sock: _socket.socket) -> None:
    """Fail the placeholder's connect() with ECONNRESET, and with the poll events of a refused connection."""
    for _ in range(2):  # the first aborts the connect, the second marks both directions as closed
        with suppress(OSError):
            sock.shutdown(socket.SHUT_RDWR)


def _listens(peer: _socket.socket) -> bool:
    return bool(peer.getsockopt(SOL_SOCKET, socket.SO_ACCEPTCONN))


def is_port_in_use(port: int) -> bool:
    """Return whether a loopback port is in use. False proves that the placeholder on that port has been closed."""
    try:
        new_peer(port).close()
    except OSError:
        return True
    return False
