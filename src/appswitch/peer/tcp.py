"""Calls on the TCP sockets between hosts. None of them blocks."""

from __future__ import annotations

import _socket
import errno
import os
import socket
import struct
from socket import AF_INET6, IPPROTO_TCP, SOL_SOCKET

from appswitch.linux import libc

#: SO_LINGER values.
RESET_AT_CLOSE, END_AT_CLOSE = struct.pack("ii", 1, 0), bytes(8)
_INET, _STREAM = int(socket.AF_INET), int(socket.SOCK_STREAM)  # which family it is matters to nobody here
_ESTABLISHED, _SYN_SENT, _CLOSE = 1, 2, 7
_PROBES_AT, _TOTAL_RETRANS_AT = 3, 100  # tcpi_probes and tcpi_total_retrans of struct tcp_info
_U32 = struct.Struct("=I")
_MSG_FASTOPEN = 0x20000000
_WITH_SYN = int(_MSG_FASTOPEN | socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
_AT_ONCE = int(socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
_UNSPEC = bytes(16)


def state_of(sock: _socket.socket) -> int:
    """Its TCP state (linux/tcp_states.h)."""
    found: int = sock.getsockopt(IPPROTO_TCP, socket.TCP_INFO, 1)[0]
    return found


def is_under_way(sock: _socket.socket) -> bool:
    return state_of(sock) == _SYN_SENT


def is_established(sock: _socket.socket) -> bool:
    """False once either side has sent a FIN or a reset."""
    return state_of(sock) == _ESTABLISHED


def has_failed(sock: _socket.socket) -> bool:
    return state_of(sock) == _CLOSE


def is_connected(sock: _socket.socket) -> bool:
    """False while the connect is in progress. Raises the socket's error if it has failed."""
    state = state_of(sock)
    if state == _CLOSE:
        raise OSError(sock.getsockopt(SOL_SOCKET, socket.SO_ERROR) or errno.ECONNREFUSED, "connect")
    return state != _SYN_SENT


def connect(sock: _socket.socket, real: tuple[str, int]) -> None:
    """Start connecting a non-blocking socket. Raises OSError if that fails immediately."""
    if (code := sock.connect_ex(_address_for(sock, real))) not in (0, errno.EINPROGRESS):
        raise OSError(code, "connect")


def fast_open(sock: _socket.socket, real: tuple[str, int], header: bytes) -> bytes:
    """Start connecting with the header in the SYN (RFC 7413). Returns the part that did not fit."""
    return header[sock.sendto(header, _WITH_SYN, _address_for(sock, real)) :]


def _address_for(sock: _socket.socket, real: tuple[str, int]) -> tuple[str, int]:
    return (f"::ffff:{real[0]}", real[1]) if sock.family == AF_INET6 and ":" not in real[0] else real


def send_header(sock: _socket.socket, header: bytes) -> None:
    """Raises BlockingIOError while the connect is in progress, and the socket's error if it has failed."""
    if sock.send(header, _AT_ONCE) < len(header):
        raise OSError(errno.ENOBUFS, "no room for the header")


def disconnect(sock: _socket.socket) -> None:
    """Make a socket that failed, or is connecting, one that can be connected again."""
    try:
        libc.call("connect", sock.fileno(), _UNSPEC, len(_UNSPEC))
    except OSError:
        pass  # what comes next says why
    sock.getsockopt(SOL_SOCKET, socket.SO_ERROR)


def retransmissions(sock: _socket.socket) -> int:
    info: bytes = sock.getsockopt(IPPROTO_TCP, socket.TCP_INFO, _TOTAL_RETRANS_AT + 4)
    return int(_U32.unpack_from(info, _TOTAL_RETRANS_AT)[0]) if len(info) >= _TOTAL_RETRANS_AT + 4 else 0


def unanswered_probes(sock: _socket.socket) -> int:
    """Keep-alive and window probes. A reset does not count as an answer."""
    found: int = sock.getsockopt(IPPROTO_TCP, socket.TCP_INFO, _PROBES_AT + 1)[_PROBES_AT]
    return found


def socket_of(fd: int) -> _socket.socket:
    """The object that owns a connection which was accepted at a real port."""
    return _socket.socket(_INET, _STREAM, 0, fd)


def reset_when_lost(arrival: _socket.socket) -> None:
    """Have its client see a reset if nobody accepts it, as the kernel does with its own queue."""
    arrival.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_AT_CLOSE)


def reset(arrival: _socket.socket) -> None:
    """Close with a reset."""
    reset_when_lost(arrival)
    arrival.close()


def loopback_pair() -> tuple[socket.socket, socket.socket]:
    """Over this host's loopback, where the handshake is over when connect() returns. OSError."""
    with socket.create_server(("127.0.0.1", 0)) as acceptor, socket.socket() as ours:
        acceptor.setblocking(False)
        ours.setblocking(False)
        ours.connect_ex(acceptor.getsockname())
        theirs, peer = acceptor.accept()
        with theirs:
            if peer != ours.getsockname():
                raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
            return ours.dup(), theirs.dup()
