"""Many clients at once, and a server for them. An actor runs this."""

import resource
import select
import socket as sockets
from collections import Counter

from __main__ import TIMEOUT, outcome_of, take

resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)


def connect_all(host, port, count):
    """Start connects, and return the sockets of those that have not failed at once."""
    address = sockets.gethostbyname(host), port
    socks = [sockets.socket(type=sockets.SOCK_STREAM | sockets.SOCK_NONBLOCK) for _ in range(count)]
    return [sock for sock in socks if outcome_of(lambda sock=sock: sock.connect(address)) in (None, "EINPROGRESS")]


def greeting_of(sock):
    poll = select.poll()
    poll.register(sock, select.POLLIN)
    poll.poll(TIMEOUT * 1000)
    with sock:
        return outcome_of(lambda: sock.recv(100).decode())


def greetings(socks):
    return Counter(map(greeting_of, socks))


def greet_next(listener, count):
    """Greet so many clients. Return the sockets, because closing one with an unread request would reset it."""
    socks = [take(listener)[0] for _ in range(count)]
    for sock in socks:
        sock.sendall(b"hello")
    return socks
