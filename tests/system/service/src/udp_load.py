"""For an actor: bursts of datagrams and of DNS queries, and their receivers."""

import resource
import selectors
import struct
import threading
from contextlib import suppress
from socket import SO_RCVBUF, SOCK_DGRAM, SOL_SOCKET, inet_aton, socket

from __main__ import TIMEOUT

SO_RCVBUFFORCE = 33
RESOLVER = "100.64.0.53", 53

_, max_fds = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (max_fds, max_fds))


def roomy(port=None):
    """Return a UDP socket with a large receive buffer."""
    sock = socket(type=SOCK_DGRAM)
    sock.setsockopt(SOL_SOCKET, SO_RCVBUF, 64 << 20)
    with suppress(PermissionError):
        sock.setsockopt(SOL_SOCKET, SO_RCVBUFFORCE, 64 << 20)
    if port is not None:
        sock.bind(("", port))
    return sock


def send_all(sockets, host, ports, count=1, size=1):
    """Send `count` datagrams from each socket to each port. Their sizes vary, so that they form no batches."""
    for sock in sockets:
        for port in ports:
            for number in range(count):
                sock.sendto(bytes(size + number % 23), (host, port))


def collect(sockets, count, timeout=TIMEOUT / 3):
    """Return the socket, data and sender of the next `count` datagrams, or of fewer if no more arrive."""
    received = []
    with selectors.DefaultSelector() as selector:
        for sock in sockets:
            selector.register(sock, selectors.EVENT_READ)
        while len(received) < count and (ready := selector.select(timeout)):
            received += [(key.fileobj, *key.fileobj.recvfrom(100)) for key, _ in ready]
    return received


def reply_all(received):
    for sock, data, sender in received:
        sock.sendto(data, sender)


def query(name):
    labels = b"".join(bytes([len(label)]) + label for label in name.encode().split(b"."))
    return struct.pack("!6H", 7, 0x100, 1, 0, 0, 0) + labels + struct.pack("!xHH", 1, 1)


def send_queries(zone, count):
    """Ask for this many names of a zone at once. Return the socket."""
    sock = roomy()
    for number in range(count):
        sock.sendto(query(f"n{number}.{zone}"), RESOLVER)
    return sock


def resolved(sock, count):
    """Return how many of the next answers are successful."""
    return sum(answer[3] & 15 == 0 for _, answer, _ in collect([sock], count))


def serve_dns(delay):
    """In a thread, answer each query after a delay, but none for the zone `dead`."""
    sock = roomy(53)
    record = struct.pack("!HHHIH", 0xC00C, 1, 1, 60, 4) + inet_aton("192.0.2.80")

    def serve():
        while True:
            answers = [
                (sock, asked[:2] + struct.pack("!5H", 0x8180, 1, 1, 0, 0) + asked[12:] + record, sender)
                for _, asked, sender in collect([sock], 64, 0.02)
                if b"\4dead" not in asked
            ]
            if answers:
                threading.Timer(delay, reply_all, [answers]).start()

    threading.Thread(target=serve, daemon=True).start()
