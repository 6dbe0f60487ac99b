"""Functions for an actor that keeps connections open, as a connection pool and its server do."""

import ctypes
import select
import struct
import threading
import time
from contextlib import suppress
from socket import IPPROTO_TCP, SO_KEEPALIVE, SO_LINGER, SOL_SOCKET, TCP_INFO, TCP_KEEPIDLE

_PR_SET_DUMPABLE = 4


def serve_pool(listener):
    """In a thread: echo on every connection. `listener` may be closed meanwhile."""

    def echo(sock):
        with sock, suppress(OSError):
            while data := sock.recv(100):
                sock.send(data)

    def accept():
        with suppress(OSError):
            while True:
                threading.Thread(target=echo, args=[listener.accept()[0]], daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return listener


def request(sock):
    sock.setblocking(True)
    sock.send(b"?")
    return sock.recv(1).decode()


def is_waiting(sock):
    return not select.select([sock], [], [], 0)[0]


def hide_descriptors():
    """Make /proc/PID/fd unreadable to its own user, as servers with secrets do."""
    ctypes.CDLL(None).prctl(_PR_SET_DUMPABLE, 0)


def vanish(*socks):
    """Close connections so that nothing is repeated later. During a partition, that is like a power cut."""
    for sock in socks:
        sock.setsockopt(SOL_SOCKET, SO_LINGER, struct.pack("ii", 1, 0))
        sock.close()


def keepalive(sock):
    return [sock.getsockopt(SOL_SOCKET, SO_KEEPALIVE), sock.getsockopt(IPPROTO_TCP, TCP_KEEPIDLE)]


def acknowledged_at(sock):
    """Return when the connection last got an acknowledgement (tcpi_last_ack_recv), by the monotonic clock."""
    return time.monotonic() - struct.unpack_from("=I", sock.getsockopt(IPPROTO_TCP, TCP_INFO, 60), 56)[0] / 1000
