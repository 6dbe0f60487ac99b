"""Sends the lines of a trace to the process that writes them. If that is slow or gone, lines are dropped instead."""

import socket
from contextlib import suppress

from appswitch.linux.sockets.sockopt import SO_SNDBUFFORCE

#: Bytes of buffer, for some thousand lines. Further lines are dropped and counted.
_BUFFER_SIZE = 2 << 20
#: O_NONBLOCK is neither set nor relied on, because the socket's user may change it.
_NONBLOCKING = socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL


class Sink:
    """Owns `fd`, the SOCK_SEQPACKET socket that leads to the writer (`launch/trace_writer.py`)."""

    def __init__(self, fd: int) -> None:
        self.lost = 0
        self._sock = socket.socket(fileno=fd)
        for option in (socket.SO_SNDBUF, SO_SNDBUFFORCE):
            with suppress(PermissionError):  # only root may exceed net.core.wmem_max
                self._sock.setsockopt(socket.SOL_SOCKET, option, _BUFFER_SIZE)

    def write(self, line: str) -> None:
        notice = f"... {self.lost} lines lost\n" if self.lost else ""
        try:
            self._sock.send(f"{notice}{line}\n".encode(errors="backslashreplace"), _NONBLOCKING)
        except OSError:  # the buffer is full, or the writer has gone
            self.lost += 1
        else:
            self.lost = 0

    def close(self) -> None:
        self._sock.close()
