"""One connect() on its way: the caller's socket, and what it takes to put another in its place."""

from __future__ import annotations

import _socket
import copy
import errno
import fcntl
import os
import socket
from collections.abc import Callable, Iterator
from functools import partial
from socket import IPPROTO_TCP, SOL_SOCKET, TCP_INFO

from appswitch.launch.namespace_setup import MAPPED_LOOPBACK
from appswitch.linux import clock, epoll, libc, procfs, sockaddr
from appswitch.linux.seccomp import Call
from appswitch.linux.sockopt import SO_PROTOCOL
from appswitch.linux.view import release, view
from appswitch.model.address import LOOPBACK4, LOOPBACK6, is_any, is_loopback, pack, unpack
from appswitch.model.flow import Flow
from appswitch.model.routing.cluster_ip import Address, Choice
from appswitch.model.routing.decision import Reach
from appswitch.model.routing.resolve import where
from appswitch.model.service import Service
from appswitch.peer.handoff import Note
from appswitch.table.ends import TCP, End, Options
from appswitch.trap.epolls import release_items
from appswitch.trap.program import Borrowed, TrappedProgram, as_int, cookie_of
from appswitch.trap.transports import dups
from appswitch.trap.worker import Worker

#: SOL_SOCKET options that a replacement gets when they are not zero; the kernel keeps and answers them there.
_CARRIED = tuple(
    (name, size, bytes(size))
    for name, size in (
        (socket.SO_KEEPALIVE, 4),
        (socket.SO_LINGER, 8),
        (socket.SO_RCVTIMEO, 16),
        (socket.SO_SNDTIMEO, 16),
    )
)

_TCP_CLOSE, _TCP_LISTEN = 7, 10
_INET, _INET6 = int(socket.AF_INET), int(socket.AF_INET6)
_DISCONNECT = bytes(16)  # AF_UNSPEC
_MAPPED_LOOPBACK = pack(MAPPED_LOOPBACK)


class Attempt:
    """Owns `sock`, our copy of the caller's socket, until the end of a `with` block.

    After `examine`: `cookie` names the socket, `family` is what the program made.
    `bound`, `bound_to`: the port and address that the program bound it to, or 0 and "". `used`: the end it was, when an
    earlier connect() put it in and it is disconnected or failed. `dual`: the server listens on IPv6, and may be reached
    by IPv4. `to`: its program. `window`: the SO_RCVBUF that was set on its listener, as getsockopt() tells it, if that
    is known here. `flags` are known after `describe`, `registered` after `find_registrations`.
    `reach`: the decision, when it goes to a service. `row`: the instance on this host that it goes to.
    `cluster_ip`: what the program connects to, if the attempt goes to an endpoint instead. `fallbacks`: the other ones.
    """

    reach: Reach
    row: Service | None = None
    cluster_ip: Address | None = None
    fallbacks: Iterator[Choice] = iter(())

    def __init__(self, worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed) -> None:
        self.began = clock.now()
        self.worker = worker
        self.program = program
        self.call = call
        self.sock = sock
        self._owns = True
        self.number = as_int(call.a0)
        self.cookie = self.family = self.bound = self.to = 0
        self.bound_to = ""
        self.used: End | None = None
        self.dual = False
        self.window: bytes | None = None
        #: The socket on which the compiled core has begun to connect to another host, and the rest of the header.
        self.begun: tuple[_socket.socket, bytes] | None = None
        self.flags = -1
        self._description = b""
        self.registered: list[tuple[int, epoll.Item]] = []
        self._carried: list[tuple[int, bytes]] | None = None

    def __enter__(self) -> Attempt:
        return self

    def __exit__(self, *_: object) -> None:
        if self.registered:
            release_items(self.registered)
        if self._owns:
            release(self.sock)

    def detach(self) -> Attempt:
        """The same attempt for a later `with` block; this one owns nothing any more."""
        later = copy.copy(self)
        self._owns, self.registered = False, []
        return later

    def examine(self) -> bool:
        """Find out what the socket is; False unless the program takes it for TCP that can connect. NestedNamespace."""
        sock = self.sock
        self.cookie = cookie_of(sock)
        self.used = self.worker.end_of(self.cookie, sock)
        if self.used is not None:
            self.family = self.used.family
            return True
        if sock.getsockopt(SOL_SOCKET, SO_PROTOCOL) != IPPROTO_TCP:
            return False
        name = sock.getsockname()
        self.family, self.bound = (_INET if len(name) == 2 else _INET6), name[1]
        if self.bound:
            self.bound_to = name[0]
        return True

    @property
    def is_native(self) -> bool:
        """The caller's socket is one of its own namespace, not one that an earlier connect() put in."""
        return self.used is None or self.used.kind == TCP

    def describe(self) -> int:
        """The caller's descriptor flags, O_NONBLOCK and O_CLOEXEC among them."""
        if self.flags < 0:
            self._description = self.program.description(self.call, self.number)
            self.flags = procfs.open_flags(self._description)
        return self.flags

    def bound_source(self, destination: bytes) -> bytes:
        """The address that the program bound it to, which only programs of its own virtual IP see; else b""."""
        address = pack(self.bound_to.split("%")[0])
        own = is_loopback(destination) or destination == self.program.identity.vip
        return address if own and not is_any(address) else b""

    def source_name(self, source: bytes) -> tuple[bytes, int]:
        """The client's address as both sides see it: with the port it bound, else a virtual one."""
        return source, self.bound or self.worker.source_ports.next(source)

    def carried(self) -> list[tuple[int, bytes]]:
        """The SOL_SOCKET options that a replacement is to get: (name, value)."""
        found = self._carried
        if found is None:
            get = self.sock.getsockopt
            found = self._carried = [
                (name, value) for name, size, unset in _CARRIED if (value := get(SOL_SOCKET, name, size)) != unset
            ]
        return found

    def dress(self, new: _socket.socket) -> bool:
        """Give the replacement the socket options and O_NONBLOCK of the caller's; True if it is non-blocking."""
        for name, value in self.carried():
            new.setsockopt(SOL_SOCKET, name, value)
        if self.describe() & os.O_NONBLOCK:
            fcntl.fcntl(new.fileno(), fcntl.F_SETFL, os.O_NONBLOCK)
            return True
        return False

    def options(self) -> Options:
        """Options that the program set before at trapped levels."""
        if self.used is not None:
            return dict(self.used.options)
        return self.program.touched_options(self.cookie, self.sock)

    def keep_options(self, options: Options) -> None:
        """These were not used after all: the program may try again."""
        if self.used is None:
            for level, name in options:
                self.program.touch(self.cookie, level, name)

    def remember(
        self, cookie: int, kind: int, note: Note, options: Options, *, in_progress: bool, connected: bool = True
    ) -> End:
        """Know the caller's end by what it must be told from now on; `connected` as for `Ends.add`."""
        end = End(
            cookie,
            self.program.number,
            kind,
            self.family,
            False,
            (note.client, note.client_port),
            self.cluster_ip or (note.server, note.server_port),
            in_progress,
            options=options,
            to=self.to,
        )
        self.worker.ends.add(end, connected)
        return end

    def flow(self, destination: bytes, port: int) -> Flow:
        """As far as it is known without an instance."""
        return flow_of(self.worker, self.program, destination, port)

    def record(self, flow: Flow) -> None:
        self.worker.flows.add(flow, self.began)

    def record_connected(self, transport: str) -> None:
        """Call it before the answer: the program may take our processor."""
        if self.row is not None:
            self.worker.flows.reached(self.program.number, self.reach, self.row, transport, self.began)

    def recorder(self, transport: str) -> Callable[[Service, int], None]:
        """What records an instance's errno, or 0, later."""
        return partial(self.worker.flows.ended, self.program.number, self.reach, transport, self.began)

    def find_registrations(self) -> bool:
        """Where the caller's epolls have its socket, for `swap`; False when it cannot be moved there."""
        release_items(self.registered)
        found = self.program.epolls.movable(self.call, self.number, self.sock.fileno())
        self.registered = found or []
        return found is not None

    def swap(self, ours: _socket.socket) -> bool:
        """Put `ours` at the caller's number, and at every other number of its process that has the old socket, and in
        its place in the epolls.

        Closes our copy of the old socket. False, and nothing is changed, when another process has the old one too, or
        an epoll where it cannot be replaced, or when the call was cancelled: to a program that handles EINTR the
        connection must seem under way.
        """
        # The epolls first: whenever we die, the program has one of the two there, and the new one ends with us.
        for place, item in self.registered:
            epoll.put(place, item, ours.fileno())
        swapped = False
        try:
            swapped = self._put_in_place(ours)
        finally:
            if not swapped:
                for place, item in self.registered:
                    epoll.take(place, item.number, ours.fileno())
            release_items(self.registered)
        return swapped

    def _put_in_place(self, ours: _socket.socket) -> bool:
        try:
            self.program.replace(self.call, ours.fileno(), self.number, bool(self.describe() & os.O_CLOEXEC))
        except OSError as error:
            if self.is_native and error.errno in (errno.ENOENT, errno.ESRCH):
                return False
            raise
        if not self.is_native:
            return True
        if self._close_last():
            return True
        old = dups.swap(self.program, self.call, self._description, ours.fileno(), self.registered)
        if old >= 0:
            self.sock, self._owns = view(old), True
        return old < 0

    def _close_last(self) -> bool:
        """Close our copy of the old socket; True if nobody else has it."""
        self._owns = False
        return self.worker.last_reference.close_and_tell(self.sock.fileno())

    def exchange(self, new: _socket.socket) -> None:
        """Put `new`, which is TCP too, at the caller's number and at every other of its process that has the old
        socket, also in its epolls. Closes our copy of a native one.
        """
        program, call, ours = self.program, self.call, new.fileno()
        if not self.is_native:
            program.exchange(call, self.number, self.sock.fileno(), ours)
            return
        program.replace(call, ours, self.number, bool(self.describe() & os.O_CLOEXEC))
        program.epolls.move(call, self.number, self.sock.fileno(), ours)
        if not self._close_last():
            dups.exchange(program, call, self._description, ours)

    def connect_native(self, address: bytes) -> int:
        """connect() the caller's own socket to an address `inside` its own namespace; returns the errno."""
        # elsewhere it would reach somebody else's port, or nothing for minutes
        if not self.program.owns(self.sock):
            return errno.ENETUNREACH
        if self.sock.getsockopt(IPPROTO_TCP, TCP_INFO, 1)[0] not in (_TCP_CLOSE, _TCP_LISTEN):
            # connected by a worker that died before it could say so, and nobody has the other end
            raw_connect(self.sock.fileno(), _DISCONNECT)
        return raw_connect(self.sock.fileno(), address)


def flow_of(worker: Worker, program: TrappedProgram, destination: bytes, port: int) -> Flow:
    """A connect's flow, as far as it is known without an instance."""
    vip, _ = where(program.identity, destination)
    name = next(iter(worker.table.names_of(vip) or ()), None)
    return Flow(program.identity.label, program.number, name, unpack(destination), port, IPPROTO_TCP)


def inside(family: int, port: int, *, v4: bool, to_v6: bool = False) -> bytes:
    """A loopback address in the program's own namespace, for its native socket.

    `to_v6`: by IPv4, but to where IPv6 sockets are accepted.
    """
    return sockaddr.encode(family, _MAPPED_LOOPBACK if to_v6 else LOOPBACK4 if v4 else LOOPBACK6, port)


def raw_connect(fd: int, address: bytes) -> int:
    """connect() with the bytes as they are; returns the errno, 0 when done."""
    try:
        libc.call("connect", fd, address, len(address))
    except OSError as error:
        return error.errno or 1
    return 0
