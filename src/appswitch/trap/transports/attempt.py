"""One trapped connect() in progress: the caller's socket, and the operations that replace it with another.

A socket is *native* if it belongs to the program's own network namespace, and is not one that the worker has put in its
place.
"""

import _socket
import copy
import errno
import fcntl
import os
import socket
from collections.abc import Callable, Iterator
from functools import partial
from socket import IPPROTO_TCP, SOL_SOCKET, TCP_INFO
from typing import NoReturn

from appswitch.linux import libc
from appswitch.linux.events import clock
from appswitch.linux.process import credentials, epoll, procfs
from appswitch.linux.sockets import sockaddr
from appswitch.linux.sockets.sockopt import SO_PROTOCOL, TCP_CLOSE, TCP_LISTEN
from appswitch.linux.sockets.view import release, view
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.address import ANY, LOOPBACK4, LOOPBACK6, is_any, is_link_local6, is_loopback, is_v4, pack, unpack
from appswitch.model.routing.cluster_ip import Address, Choice
from appswitch.model.routing.results import Reach
from appswitch.model.service import Service
from appswitch.model.telemetry.flow import Flow
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.table import redirects
from appswitch.table.connections.ends import BOUND, SHARES_PORT, TCP, UNIX, Options, SocketRecord
from appswitch.trap.addresses import bound_ports
from appswitch.trap.inspection.epolls import Reading, release_items
from appswitch.trap.program import Borrowed, Failure, TrappedProgram, as_int, cookie_of
from appswitch.trap.transports import dups
from appswitch.trap.worker import Worker

#: The SOL_SOCKET options that are copied to a replacement if they are non-zero. Any socket supports them natively.
_OPTION_SIZES = {socket.SO_KEEPALIVE: 4, socket.SO_LINGER: 8, socket.SO_RCVTIMEO: 16, socket.SO_SNDTIMEO: 16}
#: Each one's name, size in bytes, and value when it is not set.
_COPIED_OPTIONS = tuple((name, size, bytes(size)) for name, size in _OPTION_SIZES.items())

#: Nothing can listen at this port, so a connect() to it is refused.
CLOSED_PORT = 0
_INET, _INET6 = int(socket.AF_INET), int(socket.AF_INET6)
DISCONNECT = bytes(16)  # a sockaddr of AF_UNSPEC
#: Errors that come from a native socket's own state. EINVAL means that it was shut down during a connect().
_SOCKET_STATE_ERRORS = (errno.EINPROGRESS, errno.EISCONN, errno.EINVAL)


class Attempt:
    """One connect() call. It owns `sock`, our copy of the caller's descriptor `number`, until its `with` block ends.

    `examine` fills in the socket's details, and `find_registrations` its epolls (`registered`).
    """

    reach: Reach  # the routing decision, if it leads to a service
    row: Service | None = None  # the chosen instance on this host
    cluster_ip: Address | None = None  # the address that the program gave, if that is a ClusterIP or is redirected
    next_endpoints: Iterator[Choice] = iter(())  # those of the ClusterIP that have not been tried
    handler: Callable[..., None]  # repeats the call, given its `started_at`
    # As in `DetachedConnect`.
    delay_rule = ""
    is_established = False

    def __init__(self, worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed) -> None:
        self.started_at = clock.now()
        self.worker = worker
        self.program = program
        self.call = call
        self.sock = sock
        self._owns = True
        self.number = as_int(call.a0)
        self.cookie = self.family = self.server_program = 0
        self.bound_address, self.bound_port, self.binding = ANY, 0, 0  # `binding` is as in `SocketRecord`
        self.scope = 0  # the scope id of a link-local destination
        self.previous_end: SocketRecord | None = None  # set if an earlier connect() installed this socket
        self.dual = False  # whether the server listens on IPv6 and also accepts IPv4
        self.window: bytes | None = None  # the SO_RCVBUF of the server's listener, if it has set one
        #: The socket on which the worker's C fast path has started a remote connect, and the unsent rest of the header.
        self.started_remote: tuple[_socket.socket, bytes] | None = None
        self.flags = -1  # until `open_flags` has read them
        self._description = b""  # the descriptor's /proc/PID/fdinfo
        self.registered: list[tuple[int, epoll.EpollItem]] = []
        self._reading: Reading | None = None  # what `registered` was made from
        self._options_to_copy: list[tuple[int, bytes]] | None = None

    def __enter__(self) -> Attempt:
        return self

    def __exit__(self, *_: object) -> None:
        if self.registered:
            release_items(self.registered)
        if self._owns:
            release(self.sock)

    def detach(self) -> Attempt:
        """Return a copy of the attempt for a later `with` block, and transfer ownership of the socket to it."""
        later = copy.copy(self)
        self._owns, self.registered = False, []
        return later

    def examine(self) -> bool:
        """Inspect the socket, and return whether the program sees it as connectable TCP. Raises NestedNamespace."""
        sock = self.sock
        self.cookie = cookie_of(sock)
        end = self.previous_end = self.worker.end_of(self.cookie, sock)
        if end is not None:
            self.family = end.family
            if end.binding & BOUND:
                self.binding = end.binding
                self.bound_address, self.bound_port = bound_ports.unbound_name(end)
            return True
        if sock.getsockopt(SOL_SOCKET, SO_PROTOCOL) != IPPROTO_TCP:
            return False
        name = sock.getsockname()
        self.family, self.bound_port = (_INET if len(name) == 2 else _INET6), name[1]
        if self.bound_port:
            self.bound_address = pack(name[0].partition("%")[0])
            self.binding = bound_ports.binding_of(sock, self.bound_address)
        return True

    @property
    def thread(self) -> int:
        return self.call.tid

    @property
    def is_native(self) -> bool:
        return self.previous_end is None or self.previous_end.kind == TCP

    @property
    def is_to_itself(self) -> bool:
        """Whether the chosen instance is the program's own listener, at an address of its own namespace."""
        return self.row is not None and self.row.program == self.program.number and self.cluster_ip is None

    def open_flags(self) -> int:
        """Return the flags of the caller's descriptor, including O_NONBLOCK and O_CLOEXEC."""
        if self.flags < 0:
            self._description = self.program.description(self.call, self.number)
            self.flags = procfs.open_flags(self._description)
        return self.flags

    def bound_source(self, destination: bytes) -> bytes:
        return bound_source(self.program, self.bound_address, destination) if self.binding else b""

    def caller(self) -> credentials.Credentials:
        """Return the user and groups of the thread that connects. Raises OSError."""
        return credentials.of_thread(self.call.tid)

    def addresses_for(self, reach: Reach, port: int) -> ConnectionAddresses:
        """Return the addresses of a connection to this service. Raises Failure."""
        return self.note(UNIX, self.bound_source(reach.destination) or reach.source, reach.destination, port)

    def note(self, kind: int, source: bytes, destination: bytes, port: int) -> ConnectionAddresses:
        """Return the addresses that both sides will see, with the bound port or else a virtual one. Raises Failure."""
        self.check_unique(source, destination, port)
        return ConnectionAddresses(
            kind, source, self.bound_port or self.worker.source_ports.next(source), destination, port
        )

    def check_unique(self, source: bytes | None, destination: bytes, port: int) -> None:
        """Raise Failure(EADDRNOTAVAIL) if another socket that shares the bound port has this very connection.

        `source` is None if the kernel will choose it.
        """
        if self.binding & SHARES_PORT:
            peer = self.cluster_ip or (destination, port)
            if self.worker.bound_clients.is_connected(self.program, source, self.bound_port, peer, self.cookie):
                raise Failure(errno.EADDRNOTAVAIL)

    def options_to_copy(self) -> list[tuple[int, bytes]]:
        """Return the SOL_SOCKET options to copy to a replacement, as (name, value)."""
        if self._options_to_copy is None:
            get = self.sock.getsockopt
            self._options_to_copy = [
                (name, value)
                for name, size, unset in _COPIED_OPTIONS
                if (value := get(SOL_SOCKET, name, size)) != unset
            ]
        return self._options_to_copy

    def copy_settings(self, new: _socket.socket) -> bool:
        """Copy the caller's socket options and O_NONBLOCK to the replacement. Returns whether it is non-blocking."""
        for name, value in self.options_to_copy():
            new.setsockopt(SOL_SOCKET, name, value)
        if self.open_flags() & os.O_NONBLOCK:
            fcntl.fcntl(new.fileno(), fcntl.F_SETFL, os.O_NONBLOCK)
            return True
        return False

    def options(self) -> Options:
        """Return the options that the program has set on its socket by trapped setsockopt() calls."""
        if self.previous_end is not None:
            return dict(self.previous_end.options)
        return self.program.touched_options(self.cookie, self.sock)

    def restore_options(self, options: Options) -> None:
        """Record options again that were not used after all, because the program may retry."""
        if self.previous_end is None:
            for level, name in options:
                self.program.touch(self.cookie, level, name)

    def register_end(
        self,
        cookie: int,
        kind: int,
        addresses: ConnectionAddresses,
        options: Options,
        *,
        in_progress: bool,
        connected: bool = True,
        sock: _socket.socket | None = None,
    ) -> SocketRecord:
        """Record the client's socket. Unless `connected`, a restarted worker will treat it as closed."""
        end = SocketRecord(
            cookie,
            self.program.number,
            kind,
            self.family,
            False,  # not the server's side
            (addresses.client, addresses.client_port),
            self.cluster_ip or (addresses.server, addresses.server_port),
            in_progress,
            options=options,
            to=self.server_program,
            binding=self.binding,
        )
        self.worker.ends.add(end, connected)
        self.worker.bound_clients.add(end, sock)
        return end

    def flow(self, destination: bytes, port: int) -> Flow:
        return flow_of(self.worker, self.program, destination, port)

    def record(self, flow: Flow) -> None:
        self.worker.flows.add(flow, self.started_at)

    def record_connected(self, transport: str) -> None:
        """Record the connection's flow. Call this before answering, because the woken program may preempt us."""
        if self.row is not None:
            self.worker.flows.reached(self.program.number, self.reach, self.row, transport, self.started_at)

    def recorder(self, transport: str) -> Callable[[Service, int], None]:
        """Return a function that later records an instance's errno, or 0."""
        return partial(self.worker.flows.ended, self.program.number, self.reach, transport, self.started_at)

    def find_registrations(self) -> bool:
        """Find the epolls that have the caller's socket, for `swap`. Return False if one cannot be updated."""
        release_items(self.registered)
        epolls, ours = self.program.epolls, self.sock.fileno()
        self._reading = epolls.registrations(ours)
        registrations = epolls.movable(self.call, self.number, ours, self._reading, may_skip=self.is_native)
        self.registered = registrations or []
        return registrations is not None

    def swap(self, ours: _socket.socket) -> bool:
        """Replace the old socket with `ours` in the calling process and its epolls, and close our copy of it.

        Returns False, and changes nothing, if another process also has it, if an epoll cannot be updated, or if the
        call was cancelled: a program that handles EINTR must see its connection still in progress.
        """
        # Update the epolls first, so that they have one of the two sockets even if the worker dies here.
        for epoll_fd, item in self.registered:
            epoll.put(epoll_fd, item, ours.fileno())
        swapped = False
        try:
            swapped = self._replace_descriptors(ours)
        finally:
            if not swapped:
                for epoll_fd, item in self.registered:
                    epoll.take(epoll_fd, item.number, ours.fileno())
            release_items(self.registered)
        return swapped

    def _replace_descriptors(self, ours: _socket.socket) -> bool:
        try:
            self.program.replace(self.call, ours.fileno(), self.number, bool(self.open_flags() & os.O_CLOEXEC))
        except OSError as error:
            if self.is_native and error.errno in (errno.ENOENT, errno.ESRCH):
                return False
            raise
        self.program.epolls.correct(self.call, self.number, self.sock.fileno(), ours.fileno(), self._reading)
        if not self.is_native or self._close_last():
            return True
        restored = dups.swap(self.program, self.call, self._description, ours.fileno(), self.registered)
        if restored >= 0:  # the swap was undone, and this is a new copy of the old socket
            self.sock, self._owns = view(restored), True
        return restored < 0

    def _close_last(self) -> bool:
        """Close our copy of the old socket, and return whether it was the last one."""
        self._owns = False
        return self.worker.last_reference.close_and_check(self.sock.fileno())

    def exchange(self, new: _socket.socket) -> bool:
        """Like `swap`, for a TCP socket, but unconditionally. Closes our copy of the old socket only if `is_native`.

        Returns True if the old socket is certainly closed. Otherwise another process may still have it.
        """
        program, call, ours = self.program, self.call, new.fileno()
        if not self.is_native:
            program.exchange(call, self.number, self.sock.fileno(), ours)
            return False
        program.replace(call, ours, self.number, bool(self.open_flags() & os.O_CLOEXEC))
        is_unused = self.previous_end is None and not self.bound_port
        if is_unused and program.epolls.should_probe(call, self.number) and program.owns(self.sock):
            program.epolls.probe_and_move(call, self.number, self.sock, ours)
        else:
            program.epolls.move(call, self.number, self.sock.fileno(), ours)
        if not (was_last := self._close_last()):
            dups.exchange(program, call, self._description, ours)
        return was_last

    def adopt(self, sock: int) -> None:
        """Take ownership of a new copy of the caller's old socket, after `exchange` was undone."""
        self.sock, self._owns = view(sock), True

    def connect_native(self, address: bytes) -> int:
        """Connect the caller's own socket to an address of its namespace. Returns the errno, or 0."""
        # In another namespace this would reach another program's port, or hang for minutes.
        if not self.program.owns(self.sock):
            return errno.ENETUNREACH
        if self.sock.getsockopt(IPPROTO_TCP, TCP_INFO, 1)[0] not in (TCP_CLOSE, TCP_LISTEN):
            # A previous worker connected it and died before answering, so no program has the other end.
            raw_connect(self.sock.fileno(), DISCONNECT)
        return raw_connect(self.sock.fileno(), address)

    def refuse(self, destination: bytes) -> NoReturn:
        """Raise Failure after a real connect() to a closed port, which gives the usual poll events and SO_ERROR."""
        closed_address = loopback_address(self.family, CLOSED_PORT, v4=is_v4(destination))
        code = self.connect_native(closed_address) if self.is_native else errno.ECONNREFUSED
        if code == errno.EINPROGRESS:
            self.program.refused.add(self.cookie)
        raise Failure(code if code in _SOCKET_STATE_ERRORS else errno.ECONNREFUSED)


def bound_source(program: TrappedProgram, bound: bytes, destination: bytes) -> bytes:
    """Return the address that the program has bound, if the destination shares its virtual IP, and otherwise b""."""
    is_own_vip = is_loopback(destination) or is_link_local6(destination) or destination == program.identity.vip
    return bound if is_own_vip and not is_any(bound) else b""


def flow_of(worker: Worker, program: TrappedProgram, destination: bytes, port: int) -> Flow:
    name = redirects.service_name(worker.table, program.identity, destination)
    return Flow(program.identity.label, program.number, name, unpack(destination), port, IPPROTO_TCP)


def loopback_address(family: int, port: int, *, v4: bool) -> bytes:
    """Return a loopback sockaddr for a socket of this family."""
    return sockaddr.encode(family, LOOPBACK4 if v4 else LOOPBACK6, port)


def raw_connect(fd: int, address: bytes) -> int:
    """Call connect() with a struct sockaddr. Returns the errno, or 0."""
    try:
        libc.call("connect", fd, address, len(address))
    except OSError as error:
        return error.errno or 1
    return 0
