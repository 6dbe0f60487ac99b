"""A connect that continues without a trapped call. `background` and the kernel generator report its outcome."""

import _socket
import errno
import socket
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial

from appswitch.linux.process import credentials
from appswitch.linux.sockets import tcp
from appswitch.model.address import ANY
from appswitch.model.routing.cluster_ip import Choice
from appswitch.model.routing.results import Reach
from appswitch.model.service import Service
from appswitch.model.telemetry.flow import Flow
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.table.connections.ends import REMOTE, SocketRecord
from appswitch.trap.program import Failure, TrappedProgram
from appswitch.trap.sockets import copy_to_remote, server_family
from appswitch.trap.transports.attempt import bound_source, flow_of
from appswitch.trap.worker import Worker


class DetachedConnect(ABC):
    """A connect that the worker completes on its own socket, outside of any trapped call.

    The code that connects sets `abort`, then calls `succeed` or `fail` once.
    """

    #: Whether the program's connect() has already succeeded, as under the kernel generator.
    is_established = False
    #: The transport that its flow shows in place of the real one, if any.
    flow_transport = ""

    def __init__(self, worker: Worker, program: TrappedProgram, end: SocketRecord, started_at: int) -> None:
        self.worker, self.program, self.end = worker, program, end
        self.started_at = started_at
        self.cookie = end.cookie
        #: The thread that called connect(), or 0 if that is unknown.
        self.thread = 0
        #: That thread's user and groups at the time. They are kept only for a container, whose firewall may match them.
        self.called_by: credentials.Credentials | None = None
        self.bound_address = ANY
        #: The endpoints of a ClusterIP that have not been tried.
        self.next_endpoints: Iterator[Choice] = iter(())
        #: The fault that has delayed it, which its flow shows in place of the policy's rule.
        self.delay_rule = ""
        #: The kind of the `SocketRecord` that the connection will have.
        self.kind = REMOTE
        #: Called if the program gives up first.
        self.abort: Callable[[], object] = lambda: None
        #: Called just before the program gets the connection. If it returns an errno, the connect fails instead.
        self.veto: Callable[[], int] = lambda: 0

    def caller(self) -> credentials.Credentials:
        """Return the user and groups of the thread that called connect(). Raises Failure if they are unknown."""
        if self.called_by is None:
            raise Failure(errno.ECONNREFUSED)
        return self.called_by

    def flow(self, destination: bytes, port: int) -> Flow:
        return flow_of(self.worker, self.program, destination, port)

    def addresses_for(self, reach: Reach, port: int) -> ConnectionAddresses:
        """Return the addresses of a connection to this service, and let the program see its source on that route."""
        if not self.is_established:
            source = bound_source(self.program, self.bound_address, reach.destination) or reach.source
            self.end.local = source, self.end.local[1]
        return ConnectionAddresses(REMOTE, *self.end.local, reach.destination, port)

    @contextmanager
    def local_connection(self, servers: Sequence[Service] = ()) -> Iterator[tuple[_socket.socket, Callable[[], None]]]:
        """Yield a socket for one of these servers on this host, and the function to call once a server has a copy."""
        is_dual = any(row.dual and not row.remote for row in servers)
        ours, theirs = tcp.loopback_pair(self.end.family, server_family(self.end.peer[0], is_dual=is_dual))
        with ExitStack() as unless_completed, closing(theirs):
            unless_completed.callback(ours.close)
            copy_to_remote(self.end.options, ours)

            def complete() -> None:
                unless_completed.pop_all()
                self.succeed(ours)

            yield theirs, complete

    def watch_client(self, *, allow_shutdown: bool) -> Callable[[], object]:
        """Call `abort` if the program gives up during a long wait. Returns the function that stops watching.

        By default this does nothing, for a connect that notices that at all times.
        """
        return lambda: None

    def new_socket(self, family: int) -> _socket.socket:
        """Return a non-blocking socket of the host's network, with the program's user and options. Raises OSError."""
        with ExitStack() as on_failure:
            create = partial(_socket.socket, family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
            sock = on_failure.enter_context(closing(credentials.create_as(self.program.owner, create)))
            copy_to_remote(self.end.options, sock)
            on_failure.pop_all()
        return sock

    def mark_as_outside(self) -> None:
        """Record for `policy apply --cut` that the destination is outside, which the program's socket may not show."""
        self.worker.ends.mark_as_outside(self.end.cookie)

    def is_still_wanted(self) -> bool:
        """Return whether the program still waits for the connection. If not, the connect is over."""
        return True

    @abstractmethod
    def succeed(self, real: _socket.socket) -> None:
        """Take ownership of `real`, which is connected, and from now on carries only the program's data."""

    @abstractmethod
    def fail(self, code: int) -> None: ...
