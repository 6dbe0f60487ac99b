"""For an actor: a connection to `host` and `port` whose socket is in an epoll under a chosen number."""

import os
import resource
import select
from socket import socket

from __main__ import TIMEOUT, host, port

resource.setrlimit(resource.RLIMIT_NOFILE, (2048, 2048))


def egress_at(number):
    taken = os.dup(number) if os.path.exists(f"/proc/self/fd/{number}") else None
    first = socket()
    first.setblocking(False)
    if first.fileno() == number:
        first.detach()
    else:
        os.dup2(first.fileno(), number)
        first.close()
    e = select.epoll()
    e.register(number, select.EPOLLIN)
    s = socket(fileno=os.dup(number))
    s.connect_ex((host, port))
    happened = [n for n, _ in e.poll(TIMEOUT)] == [number] and s.recv(4) == b"host"
    e.close()
    s.close()
    if taken is None:
        os.close(number)
    else:
        os.dup2(taken, number)
        os.close(taken)
    return happened
