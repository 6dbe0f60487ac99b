"""Opens a real port: a TCP port of this host that other hosts connect to."""

from __future__ import annotations

import errno
import logging
import os
import socket

from appswitch.linux.ports import bind_in
from appswitch.model import tunnel
from appswitch.model.node import LocalNode

log = logging.getLogger("appswitch.worker")

_BACKLOG = 1024
_TRIES = 16
#: Seconds that a port outside the tunnel stays open after the move into it, for hosts that have not heard yet.
OVERLAP = 30.0


def listen(node: LocalNode, family: int) -> tuple[socket.socket, str] | None:
    """(a new one, the address that other hosts reach it at); None when there is none to be had, which is logged.

    At the node's address, in the family of the program's listener if possible, so that what it accepts looks like
    its own. On loopback outside a cluster: what comes there is turned away.
    """
    if not node.host:
        return _bound(socket.AF_INET, "127.0.0.1", None), "127.0.0.1"
    if not node.address:
        return None
    own = node.local
    try:
        if ":" in own:
            return _bound(socket.AF_INET6, own, node.port_range), node.address
        if family == socket.AF_INET6 and socket.has_dualstack_ipv6():
            return _bound(socket.AF_INET6, f"::ffff:{own}", node.port_range), node.address
        return _bound(socket.AF_INET, own, node.port_range), node.address
    except OSError as error:
        log.error("no port on %s for incoming connections from other hosts: %s", own, error.strerror)
        return None


def enters_tunnel(node: LocalNode, before: str) -> bool:
    """Whether a port at the address `before` is being replaced because the cluster becomes secure."""
    return tunnel.is_tunnel_address(node.address) and bool(before) and not tunnel.is_tunnel_address(before)


def _bound(family: int, address: str, port_range: tuple[int, int] | None) -> socket.socket:
    """With SO_REUSEADDR two workers may bind the same port at once. Who then listens second chooses again."""
    for _ in range(_TRIES):
        real = _bind(family, address, port_range)
        try:
            real.listen(_BACKLOG)
        except OSError:
            real.close()
        else:
            return real
    raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))


def _bind(family: int, address: str, port_range: tuple[int, int] | None) -> socket.socket:
    real = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
    try:
        if port_range is not None:
            real.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        bind_in(real, address, port_range)
    except BaseException:
        real.close()
        raise
    return real
