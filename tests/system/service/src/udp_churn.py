"""For an actor: many short UDP exchanges, each checked for its own reply."""

import os
import threading
from socket import SOCK_DGRAM, socket

from __main__ import TIMEOUT, family_of


def tell_ports(sock):
    """In a thread, answer each request with itself and the client's port."""

    def serve():
        while True:
            request, client = sock.recvfrom(100)
            sock.sendto(b"%s %d" % (request, client[1]), client)

    sock.settimeout(None)
    threading.Thread(target=serve, daemon=True).start()


def client_of(server, port=0):
    sock = socket(family_of(server[0]), SOCK_DGRAM)
    sock.settimeout(TIMEOUT)
    sock.bind(("", port))
    sock.connect(server)
    return sock


def visible_port(sock):
    """Return the port by which the server knows a socket. The next datagram that arrives must be the reply."""
    request = os.urandom(8).hex().encode()
    sock.send(request)
    reply = sock.recv(100)
    assert reply.startswith(request), reply
    return int(reply.split()[1])


def churn(server, ports):
    """Make one exchange from each port, and return the ports that the server has seen."""
    seen = []
    for port in ports:
        with client_of(server, port) as sock:
            seen.append(visible_port(sock))
    return seen
