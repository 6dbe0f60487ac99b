"""Opens a TCP port of this host at which other hosts reach a program's listener, and keeps its replay protection."""

import errno
import logging
import mmap
import os
import socket
from collections.abc import Callable
from functools import partial

from appswitch.linux.process import vitals
from appswitch.linux.sockets.ports import bind_in
from appswitch.model.cluster.node import LocalNode
from appswitch.model.secure import tunnel
from appswitch.peer.header.connection import EPOCH_SIZE
from appswitch.peer.header.window import MEMORY_SIZE, Windows

log = logging.getLogger("appswitch.worker")

#: The backlog of the ports at which programs' clients wait. The kernel lowers it to net.core.somaxconn. Further clients
#: repeat their handshakes, as without AppSwitch.
BACKLOG = 65_535
#: Seconds for which the kernel keeps a connection that has sent nothing. Otherwise a burst of clients whose headers
#: follow their handshakes would exceed the limits of `header_reader`.
_DEFER_ACCEPT = 3
#: A handshake that finds the queue full at its last step is kept for 127 s, as long as a client repeats its SYN. By
#: default the kernel forgets it after 63 s, and then resets the client.
_SYN_ACK_RETRIES = 6
_MAX_ATTEMPTS = 16
#: Seconds that the old port stays open after a move into the secure cluster's tunnel, for hosts that lag behind.
TUNNEL_OVERLAP = 30.0


def listen(
    node: LocalNode, family: int, free_port: Callable[[], bool] = lambda: False
) -> tuple[socket.socket, str] | None:
    """Return a new listening socket and the address at which other hosts reach it, or log the error and return None.

    It is bound to the node's address, if possible in the `family` of the program's listener, so that accepted sockets
    look like the program's own. Outside a cluster it is bound to loopback, and its connections are rejected.
    While no port is left, `free_port` is called to close one, and returns whether it has. Raises OSError if no
    descriptor is left.
    """
    if not node.host:
        return _bind_and_listen(socket.AF_INET, "127.0.0.1", None, expects_headers=False), "127.0.0.1"
    if not node.address:
        return None
    local_address = node.local
    try:
        if ":" in local_address:
            return _bind_and_listen(socket.AF_INET6, local_address, node.port_range), node.address
        if family == socket.AF_INET6 and socket.has_dualstack_ipv6():
            return _bind_and_listen(socket.AF_INET6, f"::ffff:{local_address}", node.port_range), node.address
        return _bind_and_listen(socket.AF_INET, local_address, node.port_range), node.address
    except OSError as error:
        if vitals.is_shortage(error):
            raise
        if error.errno == errno.EADDRINUSE and free_port():
            return listen(node, family, free_port)
        log.error("no port on %s for incoming connections from other hosts: %s", local_address, error.strerror)
        return None


def enters_tunnel(node: LocalNode, old_address: str) -> bool:
    """Return whether a port at `old_address` is being replaced because the cluster moves to WireGuard."""
    is_inside = partial(tunnel.is_tunnel_address, network=node.tunnel_network)
    return is_inside(node.address) and bool(old_address) and not is_inside(old_address)


def _bind_and_listen(
    family: int, address: str, port_range: tuple[int, int] | None, *, expects_headers: bool = True
) -> socket.socket:
    """Bind and listen. With SO_REUSEADDR, two workers may bind the same port; the second to listen then retries."""
    for _ in range(_MAX_ATTEMPTS):
        sock = _bind(family, address, port_range)
        try:
            if expects_headers:
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, _DEFER_ACCEPT)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_SYNCNT, _SYN_ACK_RETRIES)
            sock.listen(BACKLOG)
        except OSError:
            sock.close()
        else:
            return sock
    raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))


def _bind(family: int, address: str, port_range: tuple[int, int] | None) -> socket.socket:
    sock = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
    try:
        if port_range is not None:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        bind_in(sock, address, port_range)
    except BaseException:
        sock.close()
        raise
    return sock


class PersistentWindows(Windows):
    """A port's replay windows (header/window.py) in a memfd, which the supervisor holds for the next worker.

    The memory holds the *epoch*, a random id that every header sent to this port must name, and then the windows.
    """

    def __init__(self, fd: int) -> None:
        """Map the memfd `fd`, and take ownership of it."""
        self.fd = fd
        self._map = mmap.mmap(fd, EPOCH_SIZE + MEMORY_SIZE)
        self.epoch = self._map[:EPOCH_SIZE]
        super().__init__(memoryview(self._map)[EPOCH_SIZE:])

    @classmethod
    def create(cls, content: bytes) -> PersistentWindows:
        """Create windows in a new memfd that starts with `content`, at least an epoch. Raises OSError."""
        fd = os.memfd_create("appswitch-windows")
        os.truncate(fd, EPOCH_SIZE + MEMORY_SIZE)  # sparse: pages are allocated on use, and one holds several senders
        os.pwrite(fd, content, 0)
        return cls(fd)

    def copy(self) -> PersistentWindows:
        return self.create(self._map[:].rstrip(b"\0"))

    def close_fd(self) -> None:
        """Close the descriptor, but keep the mapping."""
        if self.fd >= 0:
            os.close(self.fd)
            self.fd = -1


class ConnectionWindows(PersistentWindows):
    """The windows of a TCP port, which accept a header however many later ones have overtaken it."""

    keeps_gaps = True
