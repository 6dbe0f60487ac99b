"""For an actor: takes ports in all the ways that decide about conflicts."""

import errno
import socket as sockets

held = []


def hold(port, kind="listen", host="0.0.0.0", reuse=None):
    """Return "ok", or the call that has failed and its errno. The host "::/only" is :: with IPV6_V6ONLY."""
    address, _, only_v6 = host.partition("/")
    family = sockets.AF_INET6 if ":" in host else sockets.AF_INET
    sock = sockets.socket(family, sockets.SOCK_DGRAM if kind == "udp" else sockets.SOCK_STREAM)
    held.append(sock)
    if only_v6:
        sock.setsockopt(sockets.IPPROTO_IPV6, sockets.IPV6_V6ONLY, 1)
    if reuse:
        sock.setsockopt(sockets.SOL_SOCKET, getattr(sockets, reuse), 1)
    step = "bind"
    try:
        sock.bind((address, port))
        if kind == "listen":
            step = "listen"
            sock.listen()
    except OSError as error:
        return f"{step} {errno.errorcode[error.errno]}"
    return "ok"


def hold_each(first_port, ways):
    return [hold(port, *way) for port, way in enumerate(ways, first_port)]
