"""Manages real ports: the TCP ports of this host at which other hosts reach a service's listener.

In a cluster the supervisor holds copies of the socket and of its replay windows (counters of the headers seen). So
connections wait in the kernel's queue while a worker is replaced, and the successor keeps the *epoch*, the random value
that each header must contain. A new epoch would reject the headers that are in flight.

A listener's `row` is its entry in the service table. `row.real` is its real port's address and number, or ("", 0).
"""

import os
import socket
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace

from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.sockets.sockopt import NO_DEVICE, SO_BINDTOIFINDEX
from appswitch.linux.sockets.view import view
from appswitch.model.address import pack
from appswitch.model.options import forwarder_tags
from appswitch.model.service import Service
from appswitch.peer.header.connection import EPOCH_SIZE
from appswitch.peer.header.window import Windows
from appswitch.peer.hosts import Hosts
from appswitch.peer.listening import TUNNEL_OVERLAP, ConnectionWindows, PersistentWindows, enters_tunnel, listen
from appswitch.table.store import Table
from appswitch.trap.events import Events
from appswitch.trap.inbound.lingering import LingeringPorts
from appswitch.trap.sockets import Listener


@dataclass(eq=False)
class RealPorts:
    """The real ports of this worker's listeners. `store` gives the supervisor copies of a listener's descriptors."""

    table: Table
    events: Events
    hosts: Hosts
    new_acceptor: Callable[[Listener], Acceptor]
    store: Callable[[Listener], None]
    lingering: LingeringPorts = field(init=False)

    def __post_init__(self) -> None:
        self.lingering = LingeringPorts(self.table, self.events)

    def open(self, listener: Listener) -> None:
        """Open and watch a real port if the service needs one. The caller must still store its copies."""
        if self._needs_port(listener.row) and (opened := self._listen(listener)) is not None:
            real, address = opened
            listener.row = replace(listener.row, real=(address, real.getsockname()[1]))
            listener.real_port_fd = real.detach()
            self._watch(listener)
            self._begin_epoch(listener)

    def _listen(self, listener: Listener) -> tuple[socket.socket, str] | None:
        return listen(self.hosts.node, listener.family, self.lingering.close_oldest)

    def _needs_port(self, row: Service) -> bool:
        """In a cluster even a loopback listener (`own_only`) needs one, because its virtual IP may span hosts."""
        if forwarder_tags.PRIVATE in row.tags:  # other hosts then never get its row
            return False
        has_identity = not row.alone
        return has_identity and bool(self.hosts.node.host or not row.own_only)

    def _begin_epoch(self, listener: Listener) -> None:
        """Start a new epoch, which invalidates all earlier headers for this listener."""
        if self.hosts.node.host:
            epoch = os.urandom(EPOCH_SIZE)
            listener.row = replace(listener.row, epoch=epoch)
            _forget_windows(listener)
            listener.windows = ConnectionWindows.create(epoch)

    def inherit(self, listener: Listener, stored: list[int]) -> None:
        """Take over the socket and the replay windows that the previous worker had in a cluster."""
        if stored:
            listener.real_port_fd, memory = stored
            listener.windows = ConnectionWindows(memory)
        else:
            _forget_windows(listener)  # `release` leaves them, if this worker has had the listener before

    def resume(self, listener: Listener) -> None:
        """Watch an inherited port, or reopen it if other hosts can no longer reach it there."""
        windows = listener.windows
        epoch = listener.row.epoch
        if isinstance(windows, PersistentWindows) and windows.epoch == epoch and self._is_current(listener):
            windows.close_fd()
            self._watch(listener)
        else:
            self.reopen(listener)

    def _is_current(self, listener: Listener) -> bool:
        """Return whether the real port matches this host's current address and port range."""
        node = self.hosts.node
        host, port = view(listener.real_port_fd).getsockname()[:2]
        low, high = node.port_range or (port, port)
        return (
            bool(node.host)
            and listener.row.real == (node.address, port)
            and _without_scope(host) == _without_scope(node.local)
            and low <= port <= high
        )

    def _watch(self, listener: Listener) -> None:
        listener.acceptor = self.new_acceptor(listener)
        listener.acceptor.start()

    def set_refusing(self, listener: Listener, refusing: bool) -> None:
        """Start or stop refusing new connections, which makes their clients fail over.

        Closing the port would reset the connections that are queued or in their handshake. Binding it to a device that
        does not exist keeps those, while the kernel answers each new SYN with a reset.
        """
        if listener.real_port_fd < 0:
            return
        sock = view(listener.real_port_fd)
        device = sock.getsockopt(socket.SOL_SOCKET, SO_BINDTOIFINDEX)
        if refusing and not device:  # a link-local address needs its current device
            sock.setsockopt(socket.SOL_SOCKET, SO_BINDTOIFINDEX, NO_DEVICE)
        elif not refusing and device == NO_DEVICE:
            try:
                sock.setsockopt(socket.SOL_SOCKET, SO_BINDTOIFINDEX, 0)
            except PermissionError:  # unbinding needs CAP_NET_RAW
                self.reopen(listener)

    def _close_previous(self, listener: Listener) -> None:
        if listener.previous_acceptor is not None:
            listener.previous_acceptor.stop()
            close(listener.previous_acceptor.fd)
            listener.previous_acceptor = None

    def _move_into_tunnel(self, listener: Listener) -> bool:
        """Move to a port in the cluster's WireGuard tunnel, if possible. The old port accepts for a while."""
        node, row, windows = self.hosts.node, listener.row, listener.windows
        if not isinstance(windows, PersistentWindows) or listener.real_port_fd < 0:
            return False
        if not enters_tunnel(node, row.real[0]):
            return False
        if (opened := self._listen(listener)) is None:
            return False
        real, address = opened
        listener.windows = windows.copy()
        windows.close_fd()
        # an inherited port has no acceptor yet
        listener.previous_acceptor = listener.acceptor or self.new_acceptor(listener)
        listener.previous_acceptor.start()
        listener.row = replace(row, real=(address, real.getsockname()[1]), version=row.version + 1)
        listener.real_port_fd = real.detach()
        self._watch(listener)
        self.events.call_later(TUNNEL_OVERLAP, lambda: self._close_previous(listener))
        return True

    def retire(self, listener: Listener) -> None:
        """Close the port of a listener that has closed. In a cluster it lingers while the listener has a successor."""
        if listener.row.epoch and listener.acceptor is not None:
            self.lingering.add(
                listener.row, listener.row.real[1], lambda: self.close(listener), lambda: listener.full_at
            )
        else:
            self.close(listener)
        self.lingering.close_unneeded()  # it may have been the last successor of others

    def close(self, listener: Listener) -> None:
        self._close_previous(listener)
        if listener.acceptor is not None:
            listener.acceptor.stop()
            listener.acceptor = None
        if listener.real_port_fd >= 0:
            close(listener.real_port_fd)
            listener.real_port_fd = -1
        _forget_windows(listener)

    def release(self, listener: Listener) -> None:
        """Stop accepting, and leave the port open for another worker. Headers that are being read are still checked."""
        self._close_previous(listener)
        if listener.acceptor is not None:
            listener.acceptor.stop()
            listener.acceptor = None
        if listener.real_port_fd >= 0:
            os.close(listener.real_port_fd)
            listener.real_port_fd = -1

    def reopen(self, listener: Listener) -> None:
        """Move a listener to a new real port, and publish that in the table."""
        if not self._needs_port(listener.row) and not listener.row.real[0]:
            return
        if not self._move_into_tunnel(listener):
            self.close(listener)
            listener.row = replace(listener.row, real=("", 0), epoch=b"", version=listener.row.version + 1)
            self.open(listener)
        self.store(listener)
        self.table.put_service(listener.row)

    def renew_epoch(self, listener: Listener) -> None:
        """Start a new epoch, because the replay windows cannot hold any more senders."""
        self._begin_epoch(listener)
        self.store(listener)
        listener.row = replace(listener.row, version=listener.row.version + 1)
        self.table.put_service(listener.row)


def _without_scope(address: str) -> bytes:
    """Return a packed address without the interface suffix of a link-local one."""
    return pack(address.partition("%")[0])


def _forget_windows(listener: Listener) -> None:
    if isinstance(listener.windows, PersistentWindows):
        listener.windows.close_fd()
        listener.windows = Windows()


def close(real: int) -> None:
    """Close a real port, and shut it down for all processes that have copies."""
    with suppress(OSError):  # it is no longer listening
        view(real).shutdown(socket.SHUT_RDWR)
    os.close(real)
