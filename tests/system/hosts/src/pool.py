"""Functions for an actor that keeps connections open, as a connection pool and its server do."""

import ctypes
import select
import threading
from contextlib import suppress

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
