"""Fails the connect(2) of a UDP socket to a resolved address for which the host has no route, as natively.

Resolvers sort a name's addresses by such connects, and put those that fail last (RFC 6724, section 6, rule 1). glibc,
musl, Go and c-ares all do. A program's own namespace has a route to everything, so it cannot tell them. The host is
asked each time, so the order follows its connectivity. native/core/calls/pass_through.c makes the same first test.

Only addresses from DNS answers fail. Programs also connect to a fixed address to learn their own, which must work on a
host that is offline.
"""

import _socket
import errno
from contextlib import closing, suppress
from socket import AF_INET, AF_INET6, IPPROTO_UDP, SOCK_DGRAM, SOL_SOCKET

from appswitch.linux.sockets import sockaddr
from appswitch.linux.sockets.sockopt import SO_PROTOCOL
from appswitch.model.address import is_link_local, is_link_local6, is_loopback, is_v4, unpack
from appswitch.trap.program import Failure
from appswitch.trap.transports.attempt import Attempt

_NO_ROUTE = (errno.ENETUNREACH, errno.EHOSTUNREACH, errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)
_MIN_SIZES: dict[int, int] = {AF_INET: sockaddr.IN_SIZE, AF_INET6: sockaddr.IN6_MINIMUM}


def check(attempt: Attempt, raw: bytes) -> None:
    """Raise Failure if a UDP socket connects to the sockaddr `raw`, which DNS has named and the host cannot reach."""
    size = _MIN_SIZES.get(int.from_bytes(raw[:2], "little"))
    if size is None or len(raw) < size or attempt.sock.getsockopt(SOL_SOCKET, SO_PROTOCOL) != IPPROTO_UDP:
        return
    address, port = sockaddr.decode(raw)
    if _is_usually_internal(address) or not (code := _route_error(address, port)):
        return
    with suppress(OSError):  # the grants cannot be opened
        if attempt.worker.decisions.is_resolved_and_direct(attempt.program, address, port):
            raise Failure(errno.ENETUNREACH if code == errno.EAFNOSUPPORT else code)


def _is_usually_internal(address: bytes) -> bool:
    """Return whether an address is local or in the default range of virtual IPs, as the resolver's is."""
    is_in_range = is_v4(address) and address[12] == 100 and address[13] & 0xC0 == 64
    return is_in_range or is_loopback(address) or is_link_local(address) or is_link_local6(address)


def _route_error(address: bytes, port: int) -> int:
    """Return the error by which the host says that it has no route to an address, or 0. Nothing is sent."""
    try:
        with closing(_socket.socket(AF_INET if is_v4(address) else AF_INET6, SOCK_DGRAM)) as probe:
            probe.connect((unpack(address), port))
    except OSError as error:
        return error.errno if error.errno in _NO_ROUTE else 0
    return 0
