"""The network around a cluster: a default router and a DNS server that accept whatever falls back to them."""

import socket
import struct
import threading
from contextlib import contextmanager, suppress

#: The range of the programs' `--ip` addresses, and an address in it that no program has.
PROGRAMS, WILDCARD = "10.1.0.0/16", "10.1.255.1"
_TYPE_A = b"\0\1"


def _answer(query):
    """Return the answer of a zone that has only a wildcard A record."""
    question = query[12 : query.index(0, 12) + 5]
    record = struct.pack("!HHHIH4s", 0xC00C, 1, 1, 0, 4, socket.inet_aton(WILDCARD))
    count = question[-4:-2] == _TYPE_A
    return query[:2] + struct.pack("!5H", 0x8180, 1, count, 0, 0) + question + record * count


@contextmanager
def outside_on(host):
    """Make a host answer all DNS queries, and accept connections to port 80 of all programs' addresses."""
    host.namespace.ip(f"route add local {PROGRAMS} dev lo")
    stopping = threading.Event()

    def serve():
        while not stopping.is_set():
            with suppress(OSError):
                query, source = dns.recvfrom(4096)
                dns.sendto(_answer(query), source)

    with (
        host.namespace.call(lambda: socket.create_server(("", 80), backlog=1024)),
        host.namespace.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as dns,
    ):
        dns.bind((host.address, 53))
        dns.settimeout(0.5)
        (thread := threading.Thread(target=serve)).start()
        try:
            yield
        finally:
            stopping.set()
            thread.join()
