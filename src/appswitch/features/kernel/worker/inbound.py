"""Brings ordinary clients to a server whose sockets are handled by BPF programs (*hooks*) instead of by traps.

Such clients, published ports and health checks pass their connection (`near`) to its Unix listener, as for any program.
The worker takes it there, and connects to the server's TCP listener over loopback (`far`), after registering with its
*gate*, a BPF filter that admits only known clients. The gateway process then *splices* the two: it copies their data.
Most clients on this host avoid that (`direct.py`).

The server's TCP listener is a socket of the host, to which other hosts connect directly until they learn of its close.
So the worker listens at the same port (SO_REUSEPORT) with a *backstop*, which takes the connections that still arrive.
The gate gives every client to the program while that listens. Afterwards it admits them to the backstop, if another
listener can take them.
"""

import _socket
import os
import select
import socket
from collections.abc import Callable
from contextlib import suppress

from appswitch.control.channel import messages
from appswitch.features.kernel import layout
from appswitch.features.kernel.hooks import Hooks
from appswitch.features.kernel.worker.gate_links import GateLink
from appswitch.linux import libc
from appswitch.linux.bpf.maps import BpfMap, map_id
from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.sockets import tcp
from appswitch.model.address import pack
from appswitch.peer.dialer import LAST_TIMEOUT
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.table.connections.ends import INGRESS, REMOTE
from appswitch.trap.inbound import real_port, successors
from appswitch.trap.sockets import Listener
from appswitch.trap.transports import full_queue
from appswitch.trap.worker import Worker

_PREFIX = "stand-in-"  # the Unix listener stands in for the program's TCP listener
#: While this many connections wait for space in the program's queue, further ones stay in the Unix listener's.
_MAX_DIALING = 8


def key_of(cookie: int) -> str:
    """Return the key under which the supervisor stores a Unix listener, and the backstop if there is one."""
    return f"{_PREFIX}{cookie}"


def take_stored(stored: dict[str, list[int]]) -> dict[int, list[int]]:
    """Remove the Unix listeners and backstops from a program's stored descriptors, and return them by cookie."""
    return {int(key.removeprefix(_PREFIX)): stored.pop(key) for key in list(stored) if key.startswith(_PREFIX)}


def splice(worker: Worker, near: _socket.socket, far: _socket.socket) -> None:
    """Pass two sockets to the gateway process, and close them here. If there is no gateway, reset them."""
    if worker.splices is None:
        tcp.reset_on_close(near)
        tcp.reset_on_close(far)
    else:
        worker.splices.send(messages.Splice(near.fileno(), far.fileno()))
        worker.counters.add("fallback")
    near.close()
    far.close()


def announce(arrivals: BpfMap, sock: _socket.socket, port: int, addresses: ConnectionAddresses, path: int) -> bytes:
    """Bind a new socket, and let the gate at the real port `port` admit it. Return its key in `arrivals`.

    It gets a random loopback address, so that TIME_WAIT never exhausts the ports.
    """
    source = b"\x7f" + os.urandom(2) + b"\2"
    sock.bind(tcp.address_for(sock, (socket.inet_ntoa(source), 0)))
    caller = layout.CALLER.pack(source, sock.getsockname()[1], port)
    arrivals.put(
        caller,
        layout.ARRIVAL.pack(addresses.client, addresses.client_port, addresses.server, addresses.server_port, path),
    )
    return caller


class KernelListener:
    """A program's real listener at `port`, and the Unix listener that represents it. Owns `unix_listener`.

    `on_closed` is called when a connection finds the real listener closed. It must call `close`.
    """

    def __init__(
        self,
        worker: Worker,
        hooks: Hooks,
        listener: Listener,
        unix_listener: _socket.socket,
        port: int,
        gate: int,
        on_closed: Callable[[], None],
    ) -> None:
        self._worker = worker
        self._hooks = hooks
        self._unix_listener = unix_listener
        self._gate = gate
        self.listener = listener
        self.port = port
        self._on_closed = on_closed
        self._backstop: _Backstop | None = None
        self._dialing = 0
        self._closed = False
        self._acceptor = Acceptor(worker.events, unix_listener.fileno(), self._on_accept, worker.handle_fd_shortage)
        self._acceptor.start()

    def add_backstop(self, fd: int) -> None:
        """Take ownership of the worker's own listener at `port`."""
        self._backstop = _Backstop(self._worker, self._hooks, self.listener, fd, self.port)

    def link(self) -> GateLink:
        return GateLink(map_id(self._hooks.arrivals.fd), map_id(self._hooks.gate_map.fd), self.port, self._gate)

    def is_open(self) -> bool:
        gate = None if self._closed else self._hooks.gate(self.port)
        return gate is not None and gate.id == self._gate

    def release(self) -> None:
        """Stop accepting, and close only this process's copies: the listener now belongs to another program."""
        self._closed = True
        self._acceptor.stop()
        self._unix_listener.close()
        if self._backstop is not None:
            self._backstop.release()

    def close(self, *, shut_down: bool = True) -> None:
        """Refuse further clients, and pass the queued ones to the service's other listeners."""
        self._closed = True
        if shut_down:
            with suppress(OSError):
                self._unix_listener.shutdown(socket.SHUT_RDWR)  # the supervisor has a copy
        self._acceptor.start()
        while self._acceptor.accept_pending():
            pass
        self._acceptor.stop()
        self._unix_listener.close()
        if self._backstop is not None:
            self._backstop.retire()

    def _pass_on(self, near: _socket.socket, addresses: ConnectionAddresses) -> None:
        if not self._closed:
            self._on_closed()  # first, so that no other closed listener can pass the connection back
        _pass_to_successor(self._worker, self.listener, near, addresses)

    def _on_accept(self, fd: int, _address: object) -> None:
        if (taken := self._worker.receiver.receive(fd)) is not None:
            client_fd, addresses = taken
            self.listener.accepts += 1
            (self._dial if self.is_open() else self._pass_on)(tcp.socket_of(client_fd), addresses)
            self._worker.backlog_waiters.wake_one(self.listener.cookie)
        if self._dialing >= _MAX_DIALING and not self._closed:
            self._acceptor.stop()

    def _dial(self, near: _socket.socket, addresses: ConnectionAddresses) -> None:
        """Connect to the real listener, and splice that connection with `near`."""
        worker = self._worker
        arrivals = self._hooks.arrivals
        tcp.reset_on_close(near)
        far = _socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        path = layout.INGRESS if addresses.kind == INGRESS else layout.FALLBACK
        caller = announce(arrivals, far, self.port, addresses, path)

        def finish(arrivals: BpfMap) -> None:
            is_queue_full = tcp.is_connecting(far)
            connected = not (is_queue_full or tcp.has_failed(far))
            # If the listener was closed earlier, another process may own the port by now.
            if connected and layout.was_admitted(arrivals.get(caller)):
                splice(worker, near, far)
                return
            arrivals.delete(caller)
            tcp.reset(far)
            if not self.is_open():
                self._pass_on(near, addresses)
            elif is_queue_full and not tcp.has_failed(near):
                self._dial(near, addresses)
            else:
                near.close()

        def on_done() -> None:
            stop()
            self._dialing -= 1
            with libc.closing_fd(copy.fd):
                finish(copy)
            if not self._closed and self._dialing < _MAX_DIALING:
                self._acceptor.start()

        far.connect_ex(("127.0.0.1", self.port))
        if tcp.is_connecting(far):
            copy = arrivals.dup()  # the program may exit meanwhile, and leave the listener to a successor
            self._dialing += 1
            stop = worker.wait(far, select.EPOLLOUT, on_done, LAST_TIMEOUT, on_done)
        else:
            finish(arrivals)


def _pass_to_successor(worker: Worker, closed: Listener, sock: _socket.socket, addresses: ConnectionAddresses) -> None:
    """Give a closed listener's connection to another listener of its service, or reset it. Closes `sock`."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, tcp.END_AT_CLOSE)
    if (full := successors.pass_on(worker, closed, sock, addresses)) is not None:
        full_queue.put(worker, full, sock.fileno(), addresses)
        sock.close()


class _Backstop:
    """Accepts at `fd`, the result of `Hooks.open_backstop` for the real port `port`. Owns `fd`."""

    def __init__(self, worker: Worker, hooks: Hooks, listener: Listener, fd: int, port: int) -> None:
        self._worker = worker
        self._listener = listener
        self._port = port
        self._arrivals = hooks.arrivals
        self._gates = hooks.gate_map
        self._acceptor = Acceptor(worker.events, fd, self._on_accept, worker.handle_fd_shortage)
        self._acceptor.start()

    def retire(self) -> None:
        """Close it when other hosts no longer need it. Call this once, after its listener has closed."""
        self._arrivals = self._arrivals.dup()  # the program may exit meanwhile
        self._gates = self._gates.dup()
        self._worker.listeners.real_ports.lingering.add(self._listener.row, self._port, self._close)

    def release(self) -> None:
        """Stop accepting, and leave the socket open for another worker."""
        self._acceptor.stop()
        os.close(self._acceptor.fd)

    def _close(self) -> None:
        self._acceptor.stop()
        self._gates.delete(layout.backstop_key(self._port))
        real_port.close(self._acceptor.fd)
        os.close(self._arrivals.fd)
        os.close(self._gates.fd)

    def _on_accept(self, fd: int, address: tuple[str, int]) -> None:
        sock = tcp.socket_of(fd)
        caller = layout.CALLER.pack(pack(address[0])[-4:], address[1], self._port)
        if (arrival := self._arrivals.take(caller)) is None:
            tcp.reset(sock)  # the gate's record of the client was evicted
            return
        client, client_port, server, _, path = layout.ARRIVAL.unpack(arrival)
        addresses = ConnectionAddresses(
            INGRESS if path == layout.INGRESS else REMOTE, client, client_port, server, self._listener.row.port
        )
        _pass_to_successor(self._worker, self._listener, sock, addresses)
