"""For an actor: batches of datagrams (UDP_SEGMENT, UDP_GRO)."""

import struct

SEGMENT, GRO = 103, 104


def batch(count, size, last):
    """Datagrams that can be told apart."""
    return b"".join(b"%c" % (65 + number) * size for number in range(count)) + b"z" * last


def heard(sock, total):
    """What comes until that many bytes have: of each message its length, first and last byte, and UDP_GRO's size."""
    found = []
    while total > 0:
        data, controls, *_ = sock.recvmsg(70000, 100)
        sizes = [struct.unpack("=i", value)[0] for level, kind, value in controls if (level, kind) == (17, GRO)]
        found.append([len(data), chr(data[0]), chr(data[-1]), *sizes])
        total -= len(data)
    return found
