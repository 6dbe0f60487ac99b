"""Observes whether a port of the host ignores new clients, which no tool shows."""

import socket
from contextlib import suppress

from appswitch.linux.process import pidfd, procfs
from appswitch.linux.sockets import handshake_pause
from support.program import wait_until


def is_paused(pid, port):
    """Return whether the listener that a process of the switch has at this port is paused."""
    for number in procfs.sockets(pid):
        with suppress(OSError, ValueError), socket.socket(fileno=pidfd.copy_of(pid, number)) as sock:
            is_inet = sock.family in (socket.AF_INET, socket.AF_INET6)
            if is_inet and sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN) and sock.getsockname()[1] == port:
                return handshake_pause.is_paused(sock.fileno())
    return False


def await_pause(pid, port):
    wait_until(lambda: is_paused(pid, port), lambda: f"port {port} to ignore new clients")
