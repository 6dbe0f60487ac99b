"""Lets an actor send echo requests from an ICMP datagram socket, as ping does."""

import socket
import struct

_WAIT = 60.0
_IP_RECVERR, _IPV6_RECVERR = 11, 25
#: What ICMP errors mean, by their origin, type and code.
_ERRORS = {
    (2, 3, 1): "unreachable",
    (3, 1, 3): "unreachable",
    (2, 3, 3): "refused",
    (3, 1, 4): "refused",
    (2, 3, 13): "filtered",
    (3, 1, 1): "filtered",
    (2, 11, 0): "time exceeded",
    (3, 3, 0): "time exceeded",
}


class Pinger:
    def __init__(self, host, version=0, hops=64, identifier=0):
        family = {0: socket.AF_UNSPEC, 4: socket.AF_INET, 6: socket.AF_INET6}[version]
        family, *_, self.address = socket.getaddrinfo(host, 0, family)[0]
        self.is_v4 = family == socket.AF_INET
        level = socket.IPPROTO_IP if self.is_v4 else socket.IPPROTO_IPV6
        self.sock = socket.socket(family, socket.SOCK_DGRAM, 1 if self.is_v4 else 58)
        self.sock.setsockopt(level, _IP_RECVERR if self.is_v4 else _IPV6_RECVERR, 1)
        self.sock.setsockopt(level, socket.IP_TTL if self.is_v4 else socket.IPV6_UNICAST_HOPS, hops)
        self.sock.bind(("", identifier))

    def send(self, data, sequence=1):
        self.sock.sendto(struct.pack("!BxxxxxH", 8 if self.is_v4 else 128, sequence) + data, self.address)

    def receive(self, seconds=_WAIT):
        """Return the sequence number and the data of the next reply, or what has happened instead."""
        self.sock.settimeout(seconds)
        try:
            reply, sender = self.sock.recvfrom(1 << 16)
        except TimeoutError:
            return "lost"
        except OSError:
            return self._read_error()
        assert sender[0] == self.address[0], sender
        return int.from_bytes(reply[6:8], "big"), reply[8:]

    def _read_error(self):
        self.sock.setblocking(False)
        _, [(_, _, error)], _, _ = self.sock.recvmsg(100, 512, socket.MSG_ERRQUEUE)
        kind = _ERRORS[tuple(error[4:7])]
        sender = socket.inet_ntop(self.sock.family, error[20:24] if self.is_v4 else error[24:40])
        return f"{kind} at {sender}" if kind == "time exceeded" else kind


def ping(host, version=0, size=56, seconds=_WAIT, hops=64):
    """Return "reply" if the request comes back unchanged, and otherwise what has happened."""
    pinger = Pinger(host, version, hops)
    data = bytes(index % 251 for index in range(size))
    with pinger.sock:
        pinger.send(data, 77)
        result = pinger.receive(seconds)
    return "reply" if result == (77, data) else result


def among_absent_neighbours(host, network):
    """Ping 200 absent addresses of a /24 network five times each, and then `host`, whose result is returned."""
    for number in range(1000):
        pinger = Pinger(f"{network}.{20 + number % 200}")
        with pinger.sock:
            pinger.send(bytes(56))
        if number % 50 == 0 and (result := ping(host, seconds=10)) != "reply":  # this also lets the relay catch up
            return result
    return ping(host, seconds=10)


def flood(host, count):
    """Send requests without awaiting their replies."""
    pinger = Pinger(host)
    pinger.sock.setsockopt(socket.IPPROTO_IP, _IP_RECVERR, 0)
    with pinger.sock:
        for number in range(count):
            pinger.send(b"flood", number & 0xFFFF)
