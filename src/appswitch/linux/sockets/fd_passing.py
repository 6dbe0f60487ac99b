"""Passes file descriptors over Unix sockets (SCM_RIGHTS, unix(7))."""

import socket
from array import array
from collections.abc import Sequence

#: The maximum number of descriptors in one message (SCM_MAX_FD).
MAX_FDS = 253
_TRUNCATED = int(socket.MSG_CTRUNC)

# socket.send_fds and recv_fds are not used, because they ignore their flags.


def send_with_fds(sock: socket.socket, data: bytes | memoryview, fds: Sequence[int], flags: int = 0) -> int:
    """Call sendmsg(2) once, with the descriptors attached to the first byte. Return the number of bytes sent."""
    ancillary = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array("i", fds))] if fds else []
    return sock.sendmsg([data], ancillary, flags | socket.MSG_NOSIGNAL)


def receive_with_fds(sock: socket.socket, flags: int = 0, max_fds: int = MAX_FDS) -> tuple[bytes, list[int]]:
    """Call recvmsg(2) once. Return the data and up to `max_fds` close-on-exec descriptors, which the caller owns."""
    data, fds, _ = receive_message(sock, flags, max_fds)
    return data, fds


def receive_message(sock: socket.socket, flags: int = 0, max_fds: int = MAX_FDS) -> tuple[bytes, list[int], bool]:
    """Do `receive_with_fds`, and also return whether the kernel has dropped any descriptors."""
    ancillary_size, flags = socket.CMSG_SPACE(max_fds * 4), flags | socket.MSG_CMSG_CLOEXEC
    try:
        data, ancillary, result_flags, _ = sock.recvmsg(1 << 16, ancillary_size, flags)
    except ConnectionResetError:  # see `skip`
        data, ancillary, result_flags, _ = sock.recvmsg(1 << 16, ancillary_size, flags)
    fds = array("i")
    for level, kind, content in ancillary:
        if level == socket.SOL_SOCKET and kind == socket.SCM_RIGHTS:
            fds.frombytes(content[: len(content) // fds.itemsize * fds.itemsize])
    return data, list(fds), bool(result_flags & _TRUNCATED)


def skip(sock: socket.socket) -> None:
    """Discard the next message of a SOCK_SEQPACKET socket, after it was read with MSG_PEEK.

    If the peer died with unread data, the kernel reports ECONNRESET once, ahead of the messages that the peer had sent.
    Those can still be read.
    """
    try:
        sock.recv(1)
    except ConnectionResetError:
        sock.recv(1)
