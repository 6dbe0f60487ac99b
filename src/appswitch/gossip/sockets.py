"""Opens the two sockets of a gossip member, UDP and TCP, on the same address and port."""

from __future__ import annotations

import errno
import ipaddress
import socket

from appswitch.gossip.settings import Address
from appswitch.linux.sockopt import IP_FREEBIND, IPV6_FREEBIND

_RECEIVE_BUFFER = 1 << 20  # bytes; a burst of broadcasts should fit
_BACKLOG = 128
_MAX_BIND_ATTEMPTS = 32


def family_of(address: str) -> socket.AddressFamily:
    """Return AF_INET or AF_INET6. Raises ValueError if the address is not numeric."""
    version = ipaddress.ip_address(address.partition("%")[0]).version
    return socket.AF_INET if version == 4 else socket.AF_INET6


def check_reachable(address: str) -> None:
    """Raise ValueError if other hosts could not use this address to reach this one."""
    parsed = ipaddress.ip_address(address)
    if parsed.is_unspecified or parsed.is_multicast or (parsed.version == 6 and parsed.is_link_local):
        raise ValueError(f"{address} is not an address at which other hosts can reach this one: advertise another")


def open_pair(address: Address, *, freebind: bool = False) -> tuple[socket.socket, socket.socket]:
    """Return a UDP and a listening TCP socket; port 0 picks one for both. `freebind` allows an absent address."""
    for _ in range(_MAX_BIND_ATTEMPTS):
        listener = _bind_socket(socket.SOCK_STREAM, address, freebind)
        port = listener.getsockname()[1]
        try:
            datagrams = _bind_socket(socket.SOCK_DGRAM, (address[0], port), freebind)
        except OSError as error:
            listener.close()
            if address[1] == 0 and error.errno == errno.EADDRINUSE:
                continue
            raise
        listener.listen(_BACKLOG)
        return datagrams, listener
    raise OSError(errno.EADDRINUSE, "no port is free for both UDP and TCP")


def _bind_socket(kind: socket.SocketKind, address: Address, freebind: bool) -> socket.socket:
    family = family_of(address[0])
    sock = socket.socket(family, kind | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
    try:
        if kind == socket.SOCK_STREAM:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        else:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            if freebind:
                sock.setsockopt(socket.IPPROTO_IPV6, IPV6_FREEBIND, 1)
        elif freebind:
            sock.setsockopt(socket.IPPROTO_IP, IP_FREEBIND, 1)
        sock.bind(address)
    except BaseException:
        sock.close()
        raise
    return sock
