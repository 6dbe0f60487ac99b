"""Passing descriptors over Unix sockets (SCM_RIGHTS, unix(7))."""

from __future__ import annotations

import socket
from array import array
from collections.abc import Sequence

#: Descriptors in one message (SCM_MAX_FD).
MAX_FDS = 253

# socket.send_fds and recv_fds take flags but pass none on (CPython before 3.12).


def send_with_fds(sock: socket.socket, data: bytes | memoryview, fds: Sequence[int], flags: int = 0) -> int:
    """One sendmsg(2) with descriptors on its first byte; how many bytes were taken."""
    ancillary = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array("i", fds))] if fds else []
    return sock.sendmsg([data], ancillary, flags | socket.MSG_NOSIGNAL)


def receive_with_fds(sock: socket.socket, flags: int = 0, max_fds: int = MAX_FDS) -> tuple[bytes, list[int]]:
    """One recvmsg(2) with these flags; its descriptors, at most `max_fds`, are close-on-exec, and ours to close."""
    room, flags = socket.CMSG_SPACE(max_fds * 4), flags | socket.MSG_CMSG_CLOEXEC
    try:
        data, ancillary, _, _ = sock.recvmsg(1 << 16, room, flags)
    except ConnectionResetError:  # see `skip`
        data, ancillary, _, _ = sock.recvmsg(1 << 16, room, flags)
    fds = array("i")
    for level, kind, content in ancillary:
        if level == socket.SOL_SOCKET and kind == socket.SCM_RIGHTS:
            fds.frombytes(content[: len(content) // fds.itemsize * fds.itemsize])
    return data, list(fds)


def skip(sock: socket.socket) -> None:
    """Take the next message off a SOCK_SEQPACKET socket, after a look at it (MSG_PEEK).

    Of a process that died before it had read all that was sent to it, the kernel tells once by ECONNRESET, and ahead
    of what it said itself: that is still to be read.
    """
    try:
        sock.recv(1)
    except ConnectionResetError:
        sock.recv(1)
