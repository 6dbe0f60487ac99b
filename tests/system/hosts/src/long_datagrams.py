"""For an actor: sends datagrams that exceed the path's MTU to an echo server."""

import errno
import socket

IP_MTU, IPV6_MTU = 14, 24
LONG = bytes(1400)


def connected(host, *settings, port=0):
    """Return a socket that has had each (level, name, value) set."""
    sock = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM)
    for setting in settings:
        sock.setsockopt(*setting)
    sock.bind(("", port))
    sock.connect((host, 7))
    sock.settimeout(30)
    return sock


def outcome(sock):
    """Return "arrives" for a long datagram that comes back, or else the MTU that the socket has learned."""
    sock.send(b"short")
    assert sock.recv(2000) == b"short"
    try:
        sock.send(LONG)
        assert sock.recv(2000) == LONG
    except OSError as error:
        if error.errno != errno.EMSGSIZE:
            raise
        is_v4 = sock.family == socket.AF_INET
        return sock.getsockopt(*((socket.IPPROTO_IP, IP_MTU) if is_v4 else (socket.IPPROTO_IPV6, IPV6_MTU)))
    return "arrives"


def first_datagram_arrives(sock):
    sock.send(LONG)
    return sock.recv(2000) == LONG
