"""The fallback to a kernel listener, for every client without hooks, and for published ports and health checks.

They reach its Unix listener as they would any program's. The worker takes each connection from there, announces it to
the gate, connects over loopback, and has the gateway process splice the two.
"""

from __future__ import annotations

import _socket
import os
import select
import socket
from contextlib import suppress

from appswitch.channel import messages
from appswitch.kernel import layout
from appswitch.kernel.hooks import Hooks
from appswitch.linux.acceptor import Acceptor
from appswitch.peer import tcp
from appswitch.peer.dialer import LAST_TIMEOUT
from appswitch.peer.handoff import Note
from appswitch.table.ends import INGRESS
from appswitch.trap.sockets import Listener
from appswitch.trap.worker import Worker

_PREFIX = "stand-in-"
#: While so many connections wait for room in the program's queue, further ones wait in the Unix listener's.
_MAX_DIALING = 8


def key_of(cookie: int) -> str:
    """Under which the supervisor keeps a Unix listener."""
    return f"{_PREFIX}{cookie}"


def take_kept(kept: dict[str, list[int]]) -> dict[int, int]:
    """Remove the Unix listeners from what was kept for a program, and return them by cookie."""
    return {int(key.removeprefix(_PREFIX)): kept.pop(key)[0] for key in list(kept) if key.startswith(_PREFIX)}


def splice(worker: Worker, near: _socket.socket, far: _socket.socket) -> None:
    """Pass both to the gateway process, and close them here. The standby process has no gateway, so it resets them."""
    if worker.splices is None:
        tcp.reset_when_lost(near)
        tcp.reset_when_lost(far)
    else:
        worker.splices.send(messages.Splice(near.fileno(), far.fileno()))
        worker.counters.add("fallback")
    near.close()
    far.close()


class Server:
    """A program's listener at a real `port`, and the Unix listener that stands in for it. Owns `stand_in`."""

    def __init__(
        self, worker: Worker, hooks: Hooks, listener: Listener, stand_in: _socket.socket, port: int, gate: int
    ) -> None:
        self._worker, self._hooks, self._stand_in, self._gate = worker, hooks, stand_in, gate
        self.listener, self.port = listener, port
        self._dialing = 0
        self._closed = False
        self._acceptor = Acceptor(worker.events, stand_in.fileno(), self._on_accept, worker.handle_fd_shortage)
        self._acceptor.start()

    def is_open(self) -> bool:
        gate = None if self._closed else self._hooks.gate(self.port)
        return gate is not None and gate.id == self._gate

    def _detached(self) -> bool:
        """The program has exited, and the descriptors of its hooks are closed."""
        return self.listener.program not in self._worker.programs

    def close(self) -> None:
        self._closed = True
        self._acceptor.stop()
        with suppress(OSError):
            self._stand_in.shutdown(socket.SHUT_RDWR)  # the supervisor has a copy
        self._stand_in.close()

    def _on_accept(self, carrier: int, _address: object) -> None:
        if (taken := self._worker.receiver.receive(carrier)) is not None:
            self.listener.accepts += 1
            self._dial(tcp.socket_of(taken[0]), taken[1])
            self._worker.backlog_waiters.wake_one(self.listener.cookie)
        if self._dialing >= _MAX_DIALING:
            self._acceptor.stop()

    def _dial(self, near: _socket.socket, note: Note) -> None:
        """The source address is random, so that ports in TIME_WAIT never run out."""
        worker, arrivals, source = self._worker, self._hooks.arrivals, b"\x7f" + os.urandom(2) + b"\2"
        tcp.reset_when_lost(near)
        far = _socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        far.bind((socket.inet_ntoa(source), 0))
        caller = layout.CALLER.pack(source, far.getsockname()[1], self.port)
        path = layout.INGRESS if note.kind == INGRESS else layout.FALLBACK
        arrivals.put(caller, layout.ARRIVAL.pack(note.client, note.client_port, note.server, note.server_port, path))

        def finish() -> None:
            connected = not (self._detached() or tcp.is_under_way(far) or tcp.has_failed(far))
            # Had the listener been closed before, somebody else might have the port.
            if connected and layout.was_admitted(arrivals.get(caller)):
                splice(worker, near, far)
                return
            if not self._detached():
                arrivals.delete(caller)
            near.close()
            tcp.reset(far)

        def waited() -> None:
            stop()
            self._dialing -= 1
            finish()
            if not self._closed:
                self._acceptor.start()

        far.connect_ex(("127.0.0.1", self.port))
        if tcp.is_under_way(far):
            self._dialing += 1
            stop = worker.wait(far, select.EPOLLOUT, waited, LAST_TIMEOUT, waited)
        else:
            finish()
