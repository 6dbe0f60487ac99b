"""Takes the connections that still reach the real port of a closed listener of the kernel generator.

Such a listener is a TCP socket of the host, to which other hosts connect directly until they learn of its close. So the
worker listens at the same port (SO_REUSEPORT) with a *backstop*. The port's *gate*, a BPF filter, gives every client to
the program while that listens. Afterwards it admits them to the backstop, if another listener can take them.
"""

import _socket
import os
import socket

from appswitch.features.kernel import layout
from appswitch.features.kernel.hooks import Hooks
from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.sockets import tcp
from appswitch.model.address import pack
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.table.connections.ends import INGRESS, REMOTE
from appswitch.trap.inbound import real_port, successors
from appswitch.trap.sockets import Listener
from appswitch.trap.transports import full_queue
from appswitch.trap.worker import Worker


def pass_on(worker: Worker, closed: Listener, sock: _socket.socket, addresses: ConnectionAddresses) -> None:
    """Give a closed listener's connection to another listener of its service, or reset it. Closes `sock`."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, tcp.END_AT_CLOSE)
    if (full := successors.pass_on(worker, closed, sock, addresses)) is not None:
        full_queue.put(worker, full, sock.fileno(), addresses)
        sock.close()


class Backstop:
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
        pass_on(self._worker, self._listener, sock, addresses)
