"""For actors: sockets that stay open while something happens to the switch or the network."""

import select
import socket


def udp_at(port):
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    sock.bind(("", port))
    return sock


def udp_to(host, port):
    sock = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM)
    sock.connect((host, port))
    return sock


def arrives(sock):
    """Return whether data arrives within half a second."""
    try:
        return bool(select.select([sock], [], [], 0.5)[0] and sock.recv(100))
    except OSError:
        return False


def is_answered(sock):
    """Return whether a new request gets an answer. Answers to earlier ones do not count."""
    try:
        while select.select([sock], [], [], 0)[0] and sock.recv(100):
            pass
        sock.send(b"?")
    except OSError:
        return False
    return arrives(sock)
