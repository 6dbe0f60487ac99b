"""The host's own address and port for a service: what reaches it comes from outside the switch.

In a cluster the supervisor has copies of the socket and of what is known of its headers. So connections wait in the
kernel's queue when a worker ends, and the next one goes on with them. A new epoch would refuse headers on their way.
"""

from __future__ import annotations

import _socket
import logging
import os
import socket
from collections.abc import Callable
from dataclasses import replace

from appswitch.header.connection import EPOCH_SIZE
from appswitch.header.window import Windows
from appswitch.linux.acceptor import Acceptor
from appswitch.linux.sockopt import NO_DEVICE, SO_BINDTOIFINDEX
from appswitch.linux.view import view
from appswitch.model.address import pack, show
from appswitch.model.service import Service
from appswitch.peer.hosts import Hosts
from appswitch.peer.listening import OVERLAP, enters_tunnel, listen
from appswitch.peer.replay_windows import LastingWindows
from appswitch.peer.tcp import reset
from appswitch.table.counters import Counters
from appswitch.table.store import Table
from appswitch.trap.events import Events
from appswitch.trap.sockets import Listener

log = logging.getLogger("appswitch.worker")


class RealPorts:
    """Opens, watches and closes the real ports of this worker's listeners.

    `new_acceptor` returns an acceptor for a listener's real port. `keep` has the supervisor hold copies of a listener's
    descriptors.
    """

    def __init__(
        self,
        table: Table,
        events: Events,
        hosts: Hosts,
        new_acceptor: Callable[[Listener], Acceptor],
        keep: Callable[[Listener], None],
    ) -> None:
        self._table = table
        self._events = events
        self._hosts = hosts
        self._new_acceptor = new_acceptor
        self._keep = keep

    def open(self, listener: Listener) -> None:
        """Attend to a real port of the service from now on, if it is to have one; its copies are still to be kept."""
        row = listener.row
        if not self._has_one(row):
            return
        opened = listen(self._hosts.node, listener.family)
        if opened is not None:
            real, address = opened
            listener.row = replace(row, real=(address, real.getsockname()[1]))
            listener.real = real.detach()
            self._watch(listener)
            self._begin_epoch(listener)

    def _has_one(self, row: Service) -> bool:
        """To others of its virtual IP on other hosts loopback is one address; elsewhere nobody comes to it."""
        return not row.alone and bool(self._hosts.node.host or not row.own_only)

    def _begin_epoch(self, listener: Listener) -> None:
        """Headers that were written for it until now are good no more."""
        if self._hosts.node.host:
            epoch = os.urandom(EPOCH_SIZE)
            listener.row = replace(listener.row, epoch=epoch)
            _forget_windows(listener)
            listener.windows = LastingWindows.begin(epoch)

    def inherit(self, listener: Listener, kept: list[int]) -> None:
        """What a worker before this one had in a cluster: the socket, and the memory of its windows."""
        if kept:
            listener.real, memory = kept
            listener.windows = LastingWindows(memory)

    def go_on(self, listener: Listener) -> None:
        """Attend to what was inherited; where others cannot reach it any more, as after `reopen`."""
        windows = listener.windows
        if isinstance(windows, LastingWindows) and windows.epoch == listener.row.epoch and self._stands(listener):
            windows.let_go()
            self._watch(listener)
        else:
            self.reopen(listener)

    def _stands(self, listener: Listener) -> bool:
        """Is the real port where this host is now?"""
        node = self._hosts.node
        host, port = view(listener.real).getsockname()[:2]
        low, high = node.port_range or (port, port)
        return (
            bool(node.host)
            and listener.row.real == (node.address, port)
            and _plain(host) == _plain(node.local)
            and low <= port <= high
        )

    def _watch(self, listener: Listener) -> None:
        listener.acceptor = self._new_acceptor(listener)
        listener.acceptor.start()

    def set_refusing(self, listener: Listener, refusing: bool) -> None:
        """Refuse new connections, so that their clients fail over, or take them again.

        Closing the port would reset the connections in its queue and in their handshake. Bound to a device that does
        not exist, it keeps those, while the kernel answers each new SYN with a reset.
        """
        if listener.real < 0:
            return
        sock = view(listener.real)
        device = sock.getsockopt(socket.SOL_SOCKET, SO_BINDTOIFINDEX)
        if refusing and not device:  # a link-local address needs the device that it has
            sock.setsockopt(socket.SOL_SOCKET, SO_BINDTOIFINDEX, NO_DEVICE)
        elif not refusing and device == NO_DEVICE:
            try:
                sock.setsockopt(socket.SOL_SOCKET, SO_BINDTOIFINDEX, 0)
            except PermissionError:  # unbinding needs CAP_NET_RAW
                self.reopen(listener)

    def _close_former(self, listener: Listener) -> None:
        if listener.former is not None:
            listener.former.stop()
            close(listener.former.fd)
            listener.former = None

    def _move_into_tunnel(self, listener: Listener) -> bool:
        """Both ports take the same headers for a while, so that no connect fails. Returns whether that was possible."""
        node, row, windows = self._hosts.node, listener.row, listener.windows
        if not (isinstance(windows, LastingWindows) and listener.real >= 0 and enters_tunnel(node, row.real[0])):
            return False
        if (opened := listen(node, listener.family)) is None:
            return False
        real, address = opened
        listener.windows = windows.copy()
        windows.let_go()
        listener.former = listener.acceptor or self._new_acceptor(listener)  # an inherited port has none yet
        listener.former.start()
        listener.row = replace(row, real=(address, real.getsockname()[1]), version=row.version + 1)
        listener.real = real.detach()
        self._watch(listener)
        self._events.call_later(OVERLAP, lambda: self._close_former(listener))
        return True

    def close(self, listener: Listener) -> None:
        self._close_former(listener)
        if listener.acceptor is not None:
            listener.acceptor.stop()
            listener.acceptor = None
        if listener.real >= 0:
            close(listener.real)
            listener.real = -1
        _forget_windows(listener)

    def reopen(self, listener: Listener) -> None:
        """Elsewhere, and told to all."""
        if not self._has_one(listener.row) and not listener.row.real[0]:
            return
        if not self._move_into_tunnel(listener):
            self.close(listener)
            listener.row = replace(listener.row, real=("", 0), epoch=b"", version=listener.row.version + 1)
            self.open(listener)
        self._keep(listener)
        self._table.put_service(listener.row)

    def renew_epoch(self, listener: Listener) -> None:
        """So many senders have called that no more can be remembered: begin anew."""
        self._begin_epoch(listener)
        self._keep(listener)
        listener.row = replace(listener.row, version=listener.row.version + 1)
        self._table.put_service(listener.row)


def _plain(address: str) -> bytes:
    """Without the interface that a link-local one may have with it."""
    return pack(address.partition("%")[0])


def _forget_windows(listener: Listener) -> None:
    if isinstance(listener.windows, LastingWindows):
        listener.windows.let_go()
        listener.windows = Windows()


def close(real: int) -> None:
    """Close a real port, at once for all who have copies."""
    try:
        view(real).shutdown(socket.SHUT_RDWR)
    except OSError:
        pass  # it does not listen any more
    os.close(real)


def turn_away(counters: Counters, listener: Listener, arrival: _socket.socket, address: tuple[str, int]) -> None:
    """Close what carries no identity, and cannot have one, and count it."""
    counters.add("strangers")
    reset(arrival)
    log.info(
        "a connection from %s:%s to the real port of %s was closed: it carries no identity",
        *address,
        listener.row.name or show(listener.row.vip, listener.row.port),
    )
