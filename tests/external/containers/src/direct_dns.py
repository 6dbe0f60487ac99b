"""Echoes at UDP port 53 of an address with the TTL that arrived and an ECN mark, or asks there from a bound port."""

import socket
import sys

IP_RECVTTL = 12

role, address = sys.argv[1:]
sock = socket.socket(type=socket.SOCK_DGRAM)
if role == "serve":
    sock.setsockopt(socket.IPPROTO_IP, IP_RECVTTL, 1)
    sock.setsockopt(socket.IPPROTO_IP, socket.IP_TOS, 2)
    sock.bind((address, 53))
    while True:
        _, control, _, client = sock.recvmsg(100, 100)
        sock.sendto(control[0][2], client)
sock.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, 5)
sock.setsockopt(socket.IPPROTO_IP, socket.IP_RECVTOS, 1)
sock.bind(("", 5300))
sock.settimeout(30)
sock.sendto(b"?", (address, 53))
ttl, control, *_ = sock.recvmsg(100, 100)
print(max(ttl), control[0][2][0])
