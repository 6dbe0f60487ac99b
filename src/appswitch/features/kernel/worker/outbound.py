"""Dispatches the connects that a program's BPF programs (*hooks*) could not complete, and redirected to the worker.

A server on this host gets the accepted socket itself. For any other, and for a container, the gateway process copies
the data (`splice`). The program's connect() has already succeeded, so it sees a failure as a reset.
"""

import _socket
import errno
import os
import select
import socket
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from appswitch.features.kernel import layout
from appswitch.features.kernel.hooks import Hooks
from appswitch.features.kernel.worker.inbound import splice
from appswitch.linux.events import clock
from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.isolation import landlock
from appswitch.linux.sockets import tcp
from appswitch.model.service import Service
from appswitch.model.telemetry.flow import FALLBACK
from appswitch.table.connections.ends import REMOTE, SocketRecord
from appswitch.trap.calls import dispatch
from appswitch.trap.program import TrappedProgram, cookie_of
from appswitch.trap.transports.detached import DetachedConnect
from appswitch.trap.worker import Worker


class FallbackPort:
    """The loopback listener that gets one program's redirected connects. BPF keeps others out. Owns `fd`."""

    def __init__(self, worker: Worker, program: TrappedProgram, hooks: Hooks, fd: int) -> None:
        self._worker = worker
        self._program = program
        self._hooks = hooks
        self._is_closed = False
        #: The accepted sockets that have no server yet. None of their data has been read.
        self.pending: set[_socket.socket] = set()
        self._acceptor = Acceptor(worker.events, fd, self._on_accept, worker.handle_fd_shortage)
        self._acceptor.start()

    def close(self) -> None:
        """Drain the queue and close, because the program may have connected and written just before it exited."""
        self._acceptor.start()
        while self._acceptor.accept_pending():
            pass
        self._acceptor.stop()
        os.close(self._acceptor.fd)
        self._is_closed = True

    def mark_as_outside(self, near: _socket.socket) -> None:
        """Store in an accepted socket that it leads outside. `KernelSockets` reads that, also after a restart."""
        if not self._is_closed:  # the hooks' descriptors are closed with the port
            self._hooks.set_state(near, self._hooks.state(near)._replace(path=layout.EGRESS))

    def _on_accept(self, fd: int, _address: object) -> None:
        self._dispatch(tcp.socket_of(fd), dispatch.ConnectStage.NEW)

    def resume(self, fd: int) -> None:
        """Take ownership of a socket that was pending in the previous worker."""
        near = tcp.socket_of(fd)
        near.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, tcp.END_AT_CLOSE)
        self._dispatch(near, dispatch.ConnectStage.RECOVERED)

    def _dispatch(self, near: _socket.socket, stage: dispatch.ConnectStage) -> None:
        state = self._hooks.state(near)
        if state.path in (layout.FALLBACK, layout.EGRESS):
            # `state` describes the accepted socket, so its peer is the program.
            local = (state.peer, state.peer_port)
            peer = (state.local, state.local_port)
            end = SocketRecord(0, self._program.number, REMOTE, socket.AF_INET, server=False, local=local, peer=peer)
            dispatch.resume(_FallbackConnect(self._worker, self._program, end, near, self), *peer, stage)
        else:
            tcp.reset(near)


class _FallbackConnect(DetachedConnect):
    """One redirected connect. `near` is the worker's side of the program's connection; `end` has its addresses.

    `near` is in `port.pending` until the connect ends.
    """

    is_established = True
    flow_transport = FALLBACK

    def __init__(
        self, worker: Worker, program: TrappedProgram, end: SocketRecord, near: _socket.socket, port: FallbackPort
    ) -> None:
        super().__init__(worker, program, end, clock.now())
        self.cookie = cookie_of(near)
        self._near = near
        self._port = port
        port.pending.add(near)

    def mark_as_outside(self) -> None:
        self._port.mark_as_outside(self._near)

    def succeed(self, real: _socket.socket) -> None:
        self._port.pending.discard(self._near)
        if self.veto():
            tcp.reset(real)
            tcp.reset(self._near)
        else:
            splice(self.worker, self._near, real)

    def fail(self, code: int) -> None:
        self._port.pending.discard(self._near)
        tcp.reset(self._near)

    @contextmanager
    def local_connection(self, servers: Sequence[Service] = ()) -> Iterator[tuple[_socket.socket, Callable[[], None]]]:
        """Offer the accepted socket itself. A server that `socket_guard` confines needs one of the switch's group."""
        local = [self.worker.table.program(row.program) or {} for row in servers if not row.remote]
        if any("sandbox" in each for each in local) or (local and not landlock.is_available(landlock.NETWORK_ABI)):
            with super().local_connection(servers) as connection:
                yield connection
        else:
            yield self._near, self._on_delivered

    def _on_delivered(self) -> None:
        self._port.pending.discard(self._near)
        self._near.close()

    def watch_client(self, *, allow_shutdown: bool) -> Callable[[], object]:
        def on_closed(_events: int) -> None:
            self.abort()
            self.fail(errno.ECONNABORTED)

        def stop() -> None:
            events.unwatch(self._near, handle)
            self._near.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, tcp.END_AT_CLOSE)

        tcp.reset_on_close(self._near)  # if this worker dies, the program must not see a clean end
        events = self.worker.events
        handle = events.watch(self._near.fileno(), on_closed, select.EPOLLERR if allow_shutdown else select.EPOLLRDHUP)
        return stop
