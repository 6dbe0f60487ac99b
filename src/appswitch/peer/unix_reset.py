"""Makes closing one end of a Unix pair reset the connection, as SO_LINGER {1, 0} does for TCP.

A Unix socket ignores SO_LINGER, but its peer gets ECONNRESET if it is closed with unread data. So the peer's socket
sends it one byte out of band, the *trigger*. Reads never return that byte, but a read that reaches it discards it.

A client's peer may still be in the accept queue, where no process can reach it. The client's socket then sends the same
byte as a *request*, and the worker that takes the peer from the queue calls `apply_request`.
"""

import _socket
import select
from collections.abc import Callable
from contextlib import closing, suppress
from socket import AF_UNIX, MSG_DONTWAIT, MSG_NOSIGNAL, MSG_OOB, MSG_PEEK, SOCK_STREAM

from appswitch.linux.sockets.view import view

#: The trigger and the request. No protocol uses this value as urgent data. native/core/worker/handoff.c has it too.
BYTE = b"\xa5"
_PEEK, _SEND = int(MSG_OOB | MSG_PEEK | MSG_DONTWAIT), int(MSG_OOB | MSG_DONTWAIT | MSG_NOSIGNAL)
_CHUNK = 1 << 18


def urgent_byte(sock: _socket.socket) -> bytes:
    """Return the out-of-band byte that waits at a socket, or b"" if there is none."""
    try:
        return sock.recv(1, _PEEK)
    except OSError:
        return b""


def send(sock: _socket.socket) -> bool:
    """Send the trigger or the request to the socket's peer. Returns False if the socket can no longer send.

    No out-of-band byte may be waiting at the peer, because that one would become ordinary data.
    """
    try:
        sock.send(BYTE, _SEND)
    except OSError:
        return False
    return True


def discard(sock: _socket.socket) -> None:
    """Remove the trigger or the request that waits at a socket, if any."""
    if urgent_byte(sock) == BYTE:
        with suppress(OSError):
            sock.recv(1, MSG_OOB | MSG_DONTWAIT)
            sock.recvmsg(0, 0, MSG_DONTWAIT)  # this drops the empty buffer, which would keep the socket readable


def apply_request(fd: int, set_buffers: Callable[[_socket.socket], None]) -> int:
    """Send the trigger that the client of the socket `fd` has requested. Returns the socket to give to the server.

    If the client has closed already, that is a new socket with the same unread data, whose connection is reset. The
    caller must then close `fd`.
    """
    sock = view(fd)
    discard(sock)
    if send(sock) or not _has_hung_up(fd):
        return fd
    server, client = _socket.socketpair(AF_UNIX, SOCK_STREAM)
    with closing(server), closing(client):
        set_buffers(client)
        set_buffers(server)
        with suppress(OSError):  # a reset may lose data
            while data := sock.recv(_CHUNK, MSG_DONTWAIT):
                client.sendall(data, MSG_DONTWAIT)
        send(server)
        return server.detach()


def _has_hung_up(fd: int) -> bool:
    poll = select.poll()
    poll.register(fd, select.POLLHUP)
    return bool(poll.poll(0))
