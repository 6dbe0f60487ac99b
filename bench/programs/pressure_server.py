"""A UDP server with a large buffer that delays its replies: `pressure_server.py echo|dns ADDRESS SECONDS`."""

import contextlib
import select
import socket
import sys
import time
from collections import deque

import dnslib

IP_PKTINFO = 8
SO_RCVBUFFORCE = 33
BUFFER_SIZE = 32 << 20


def resolve(query: bytes) -> bytes:
    """Return an answer that gives any name an IPv4 address."""
    request = dnslib.DNSRecord.parse(query)
    reply = request.reply()
    if request.q.qtype == dnslib.QTYPE.A:
        reply.add_answer(dnslib.RR(request.q.qname, rdata=dnslib.A("192.0.2.1"), ttl=60))
    return reply.pack()


def serve(protocol: str, address: str, delay: float) -> None:
    port, answer = {"echo": (7, bytes), "dns": (53, resolve)}[protocol]
    sock = socket.socket(type=socket.SOCK_DGRAM)
    for option in (socket.SO_RCVBUF, SO_RCVBUFFORCE):
        with contextlib.suppress(PermissionError):
            sock.setsockopt(socket.SOL_SOCKET, option, BUFFER_SIZE)
    sock.setsockopt(socket.IPPROTO_IP, IP_PKTINFO, 1)  # each reply comes from the address that was asked
    sock.bind((address, port))
    print("ready", flush=True)
    pending = deque()
    while True:
        timeout = max(0, pending[0][0] - time.monotonic()) if pending else None
        if select.select([sock], [], [], timeout)[0]:
            pending.append((time.monotonic() + delay, sock.recvmsg(2048, 64)))
        if pending and pending[0][0] <= time.monotonic():
            _, (request, packet_info, _, client) = pending.popleft()
            sock.sendmsg([answer(request)], packet_info, 0, client)


if __name__ == "__main__":
    serve(sys.argv[1], sys.argv[2], float(sys.argv[3]))
