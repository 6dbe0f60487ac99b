"""For an actor: closes sockets right after a trapped call, and counts those that its epoll still has."""

import contextlib
import fcntl
import os
import select
import socket as sockets

ROUNDS = 20
_SIOCGIFINDEX = 0x8933
watcher = select.epoll()


def survives_close(fd):
    watcher.register(fd)
    os.close(fd)
    with open(f"/proc/self/fdinfo/{watcher.fileno()}") as registrations:
        return "tfd:" in registrations.read()


def accept_and_close(server, polls):
    """A socket object would make a further trapped call, which waits for the worker."""
    survivors = 0
    for _ in range(ROUNDS):
        if polls:
            select.select([server], [], [])
        survivors += survives_close(server._accept()[0])
    return survivors


def calls_with_survivors(address):
    calls = {
        "connect": lambda sock: sock.connect(address),
        "refused connect": lambda sock: sock.connect((address[0], 1)),
        "bind": lambda sock: sock.bind(("", 0)),
        "bind to a port": lambda sock: sock.bind(("", 7000)),
        "listen": lambda sock: sock.listen(),
        "second listen": lambda sock: (sock.listen(), sock.listen()),
        "getsockname": lambda sock: sock.getsockname(),
        "getpeername": lambda sock: sock.getpeername(),
        "setsockopt": lambda sock: sock.setsockopt(sockets.SOL_SOCKET, sockets.SO_LINGER, bytes(8)),
        "getsockopt": lambda sock: sock.getsockopt(sockets.SOL_SOCKET, sockets.SO_REUSEADDR),
        "ioctl": lambda sock: fcntl.ioctl(sock, _SIOCGIFINDEX, b"lo".ljust(40, b"\0")),
    }
    found = set()
    for name, make_call in calls.items():
        for kind in (sockets.SOCK_STREAM, sockets.SOCK_DGRAM) * 3:
            sock = sockets.socket(type=kind)
            with contextlib.suppress(OSError):
                make_call(sock)
            if survives_close(sock.detach()):
                found.add(name)
    return sorted(found)
