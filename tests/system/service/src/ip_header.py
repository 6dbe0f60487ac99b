"""Sends datagrams with a hop limit, and reads the ECN mark of replies and the errors of routers."""

import select
import socket
import sys

#: By family: the level, and the options for the hop limit, the traffic class, its reception, and the error queue.
OPTIONS = {socket.AF_INET: (0, 2, 1, 13, 11), socket.AF_INET6: (41, 16, 67, 66, 25)}


def open_probe(host, port):
    sock = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM)
    level, _, traffic_class, *receiving = OPTIONS[sock.family]
    for option in (traffic_class, *receiving):
        sock.setsockopt(level, option, 1)
    sock.connect((host, port))
    return sock


def send_probe(sock, hop_limit):
    sock.setsockopt(*OPTIONS[sock.family][:2], hop_limit)
    sock.send(b"probe")


def reply_mark(sock):
    return int.from_bytes(sock.recvmsg(100, 100)[1][0][2], sys.byteorder)


def router_error(sock):
    """Return the next error's ICMP type, its sender and the quoted payload."""
    select.select([sock], [], [], 30)
    payload, control, *_ = sock.recvmsg(100, 512, socket.MSG_ERRQUEUE)
    error = control[-1][2]
    sender = error[20:24] if sock.family == socket.AF_INET else error[24:40]
    return [error[5], socket.inet_ntop(sock.family, sender), payload.decode()]
