"""For an actor: streams of datagrams to an echo server."""

import os
from socket import IPPROTO_UDP

_UDP_SEGMENT = 103


def stream(sock, sizes=(1, 100, 1350, 1401, 1472)):
    """Send datagrams singly and as a batch. Return whether all come back, unchanged and in order."""
    for size in sizes:
        payloads = [os.urandom(size) for _ in range(20)] + [b"."]
        for payload in payloads[:10]:
            sock.send(payload)
        sock.setsockopt(IPPROTO_UDP, _UDP_SEGMENT, size)
        sock.send(b"".join(payloads[10:]))
        sock.setsockopt(IPPROTO_UDP, _UDP_SEGMENT, 0)
        if [sock.recv(65535) for _ in payloads] != payloads:
            return False
    return True
