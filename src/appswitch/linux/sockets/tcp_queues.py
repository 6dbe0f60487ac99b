"""Measures a TCP socket's queues, in bytes. A FIN counts as one byte of the send queue (tcp(7))."""

import _socket
import errno
import fcntl
import select
import socket
import sys

_SIOCINQ, _SIOCOUTQ, _SIOCOUTQNSD, _SIOCATMARK = 0x541B, 0x5411, 0x894B, 0x8905
_TCP_INQ = 36


def _ioctl(sock: _socket.socket, request: int) -> int:
    return int.from_bytes(fcntl.ioctl(sock.fileno(), request, bytes(4)), sys.byteorder)


def unread(sock: _socket.socket) -> int:
    return _ioctl(sock, _SIOCINQ)


def unsent(sock: _socket.socket) -> int:
    return _ioctl(sock, _SIOCOUTQNSD)


def unacknowledged(sock: _socket.socket) -> int:
    """Return the number of bytes that the peer has not acknowledged, including unsent ones."""
    return _ioctl(sock, _SIOCOUTQ)


def has_unsent_data(sock: _socket.socket) -> bool:
    """Return whether more than its FIN is unsent. In a program, this usually avoids the trapped call of `unsent`."""
    return unacknowledged(sock) > 1 and unsent(sock) > 0


def is_truncated(sock: _socket.socket) -> bool:
    """Return whether a stream that reads as ended was cut by a failure, whose error an earlier call has consumed."""
    poll = select.poll()
    poll.register(sock, 0)  # a socket that has failed reports a hang-up
    return bool(poll.poll(0)) and not has_received_fin(sock)


def is_at_urgent_byte(sock: _socket.socket) -> bool:
    return bool(_ioctl(sock, _SIOCATMARK))


def has_received_fin(sock: _socket.socket) -> bool:
    """Return whether the peer sent a FIN before this socket failed. This clears the error, and needs SO_OOBINLINE.

    recv() cannot tell, because a truncated stream ends like a complete one once the error is cleared. But TCP_INQ
    counts a FIN, and SIOCINQ does not.
    """
    sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
    sock.setsockopt(socket.IPPROTO_TCP, _TCP_INQ, 1)
    try:
        _, messages, _, _ = sock.recvmsg(1, socket.CMSG_SPACE(4), socket.MSG_PEEK | socket.MSG_DONTWAIT)
    except OSError as error:
        if error.errno == errno.ENOTCONN:  # another process has disconnected it
            return False
        raise
    return any(int.from_bytes(value, sys.byteorder) > unread(sock) for _, _, value in messages)
