"""*Pauses* a TCP listener: it ignores new clients for a while, as it would if its accept queue were full.

The listener demands the highest possible TTL (IP_MINTTL, ip(7)), so the kernel drops each SYN, and the client repeats
it. Unlike a socket filter, that needs no privilege. Unlike a lower backlog, it lets open handshakes finish, and causes
no SYN cookies. A client on the same link that sends with that very TTL still gets through.

A handshake that finishes meanwhile passes the demand on to its socket. So `resume` each socket that is accepted from a
listener which has been paused since its queue was last empty.
"""

from socket import AF_INET6, IPPROTO_IP, IPPROTO_IPV6, SO_DOMAIN, SOL_SOCKET

from appswitch.linux.sockets.sockopt import IP_MINTTL, IPV6_MINHOPCOUNT
from appswitch.linux.sockets.view import view

_MAX_TTL = 255


def set_paused(fd: int, should_pause: bool) -> None:
    """Start or stop dropping the packets for a TCP socket."""
    sock = view(fd)
    options = [(IPPROTO_IP, IP_MINTTL)]
    if sock.getsockopt(SOL_SOCKET, SO_DOMAIN) == AF_INET6:
        options.append((IPPROTO_IPV6, IPV6_MINHOPCOUNT))
    # `is_paused` reads only the first, so no socket may inherit the second alone.
    for level, name in options if should_pause else reversed(options):
        sock.setsockopt(level, name, _MAX_TTL if should_pause else 0)


def is_paused(fd: int) -> bool:
    return view(fd).getsockopt(IPPROTO_IP, IP_MINTTL) == _MAX_TTL


def resume(fd: int) -> None:
    """Let a listener or an accepted socket receive packets again, if it is paused."""
    if is_paused(fd):
        set_paused(fd, False)
