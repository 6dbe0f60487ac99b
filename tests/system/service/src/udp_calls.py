"""For an actor: the rarer calls on UDP sockets, and a socket `c` for `server`."""

import ctypes
import select
from socket import IPPROTO_IP, IPPROTO_IPV6

from __main__ import TIMEOUT, outcome_of, server, udp

UDP_SEGMENT, SOL_UDP, IP_RECVERR, IPV6_RECVERR, IP_RECVTOS, IP_RECVTTL = 103, 17, 11, 25, 13, 12
IP_PKTINFO, MSG_ERRQUEUE, MSG_MORE, FIONREAD, SO_TIMESTAMP = 8, 0x2000, 0x8000, 0x541B, 29
SIX = ":" in server
LEVEL = IPPROTO_IPV6 if SIX else IPPROTO_IP
libc = ctypes.CDLL(None, use_errno=True)


class iovec(ctypes.Structure):
    _fields_ = [("base", ctypes.c_void_p), ("len", ctypes.c_size_t)]


class msghdr(ctypes.Structure):
    _fields_ = [
        ("name", ctypes.c_void_p),
        ("namelen", ctypes.c_uint),
        ("iov", ctypes.POINTER(iovec)),
        ("iovlen", ctypes.c_size_t),
        ("control", ctypes.c_void_p),
        ("controllen", ctypes.c_size_t),
        ("flags", ctypes.c_int),
    ]


class mmsghdr(ctypes.Structure):
    _fields_ = [("hdr", msghdr), ("len", ctypes.c_uint)]


def vector(buffers):
    made = (mmsghdr * len(buffers))()
    for one, buffer in zip(made, buffers, strict=True):
        one.hdr.iov = ctypes.pointer(iovec(ctypes.addressof(buffer), len(buffer)))
        one.hdr.iovlen = 1
    return made


def sendmmsg(sock, texts):
    buffers = [ctypes.create_string_buffer(text, len(text)) for text in texts]
    return libc.sendmmsg(sock.fileno(), vector(buffers), len(texts), 0)


def recvmmsg(sock, count, size=100):
    buffers = [ctypes.create_string_buffer(size) for _ in range(count)]
    found = vector(buffers)
    got = libc.recvmmsg(sock.fileno(), found, count, 0x10000, None)  # MSG_WAITFORONE
    return [buffers[i].raw[: found[i].len].decode() for i in range(got)]


def texts(sock, count):
    found = []
    while len(found) < count:
        found += recvmmsg(sock, count)
    return found


def controls(sock, size=100, room=200):
    data, found, flags, _ = sock.recvmsg(size, room)
    return data, sorted((level, kind, value) for level, kind, value in found), flags


def code(function):
    result = outcome_of(function)
    return result.decode() if isinstance(result, bytes) else result


def now(sock, function):
    """At once, where Python would wait by itself."""
    sock.setblocking(False)
    try:
        return code(function)
    finally:
        sock.settimeout(TIMEOUT)


def wait(sock, events=select.POLLIN):
    poll = select.poll()
    poll.register(sock, events)
    return [event for _, event in poll.poll(TIMEOUT * 1000)]


c = udp(host=server)
s = None
