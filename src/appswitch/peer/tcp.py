"""Calls on the TCP sockets between hosts. None of them blocks."""

from __future__ import annotations

import _socket
import socket
import struct
from socket import IPPROTO_TCP

#: SO_LINGER values.
RESET_AT_CLOSE, END_AT_CLOSE = struct.pack("ii", 1, 0), bytes(8)
_INET, _STREAM = int(socket.AF_INET), int(socket.SOCK_STREAM)  # which family it is matters to nobody here
_SYN_SENT, _CLOSE = 2, 7


def state_of(sock: _socket.socket) -> int:
    """Its TCP state (linux/tcp_states.h)."""
    found: int = sock.getsockopt(IPPROTO_TCP, socket.TCP_INFO, 1)[0]
    return found


def is_under_way(sock: _socket.socket) -> bool:
    return state_of(sock) == _SYN_SENT


def has_failed(sock: _socket.socket) -> bool:
    return state_of(sock) == _CLOSE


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
