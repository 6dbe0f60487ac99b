"""Functions for an actor that sends its own DNS queries."""

import os
import socket


def query(name):
    """Ask for a name's IPv4 address. Return the reply without its ID, in hexadecimal."""
    labels = b"".join(bytes([len(label)]) + label for label in name.encode().split(b"."))
    message = os.urandom(2) + bytes.fromhex("0100 0001 0000 0000 0000") + labels + bytes.fromhex("00 0001 0001")
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.connect(("100.64.0.53", 53))
        sock.send(message)
        reply = sock.recv(4096)
    assert reply[:2] == message[:2]
    return reply[2:].hex()


def replies(name):
    """Return the distinct replies to many equal queries."""
    return sorted({query(name) for _ in range(100)})
