"""Provides the server and the clients of the fleet benchmark. A wrong result of a connect or a lookup ends the client.

The commands are:

    serve                    listens on port 80 until it is stopped
    connects COUNT SECONDS   connects to a closed port of localhost, evenly spread over that time
    datagrams COUNT SECONDS  sends to such a port from one socket, without waiting for an answer
    sockets COUNT SECONDS    does the same with a new socket for each datagram
    lookups COUNT NAME SIZE  looks up a name that has SIZE IPv4 addresses

A client prints "ready", begins at a line of input, prints "done", and waits until it is stopped.
"""

from __future__ import annotations

import errno
import signal
import socket
import sys
import time
from collections.abc import Iterator

_CLOSED_PORT = "127.0.0.1", 8125
_METRIC = b"requests:1|c"


def _paced(count: str, seconds: str) -> Iterator[None]:
    start = time.monotonic()
    for number in range(int(count)):
        time.sleep(max(0, start + number * float(seconds) / int(count) - time.monotonic()))
        yield


def connects(count: str, seconds: str) -> None:
    for _ in _paced(count, seconds):
        with socket.socket() as sock:
            if (code := sock.connect_ex(_CLOSED_PORT)) != errno.ECONNREFUSED:
                sys.exit(f"a connect was not refused, but returned {code}")


def datagrams(count: str, seconds: str) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        for _ in _paced(count, seconds):
            sock.sendto(_METRIC, _CLOSED_PORT)


def sockets(count: str, seconds: str) -> None:
    for _ in _paced(count, seconds):
        with socket.socket(type=socket.SOCK_DGRAM) as sock:
            sock.sendto(_METRIC, _CLOSED_PORT)


def lookups(count: str, name: str, size: str) -> None:
    for _ in range(int(count)):
        families = [family for family, *_ in socket.getaddrinfo(name, 80, type=socket.SOCK_STREAM)]
        if (found := families.count(socket.AF_INET)) != int(size):
            sys.exit(f"{name} has {found} addresses instead of {size}")


def main(command: str, *arguments: str) -> None:
    if command == "serve":
        with socket.create_server(("", 80)):
            signal.pause()
        return
    client = {each.__name__: each for each in (connects, datagrams, sockets, lookups)}[command]
    print("ready", flush=True)
    input()
    client(*arguments)
    print("done", flush=True)
    signal.pause()


if __name__ == "__main__":
    main(*sys.argv[1:])
