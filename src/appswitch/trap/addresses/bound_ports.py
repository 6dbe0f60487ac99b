"""Decides whether a TCP port that a client has bound is still in use, where the kernel cannot.

connect() may replace the socket that holds the port. The port then stays reserved by the `SocketRecord`, whose
`binding` says how it may be shared. A connection that stays in the program's namespace gets a hidden SO_REUSEADDR, so
that its port can be bound again while it is in TIME_WAIT or belongs to a closed listener.
"""

import _socket
import os
import socket
from collections.abc import Callable
from socket import AF_INET6, IPPROTO_IPV6, IPV6_V6ONLY, SO_DOMAIN, SO_REUSEADDR, SO_REUSEPORT, SOL_SOCKET
from typing import NamedTuple

from appswitch.linux.isolation import namespace
from appswitch.linux.sockets import sock_diag
from appswitch.linux.sockets.view import View
from appswitch.model.address import ANY, ANY4, is_any, is_v4
from appswitch.table.connections.ends import (
    BOUND,
    EGRESS,
    HIDDEN_REUSE,
    REUSES_ADDRESS,
    REUSES_PORT,
    SHARES_PORT,
    TCP,
    UNIX,
    WILDCARD,
    SocketRecord,
    SocketRecords,
)
from appswitch.trap.inspection import socket_descriptors
from appswitch.trap.program import TrappedProgram

Name = tuple[bytes, int]


def binding_of(sock: View, address: bytes) -> int:
    """Return the `SocketRecord.binding` of a socket that is bound to this address."""
    return (
        BOUND
        | (WILDCARD if is_any(address) else 0)
        | (REUSES_ADDRESS if sock.getsockopt(SOL_SOCKET, SO_REUSEADDR) else 0)
        | (REUSES_PORT if sock.getsockopt(SOL_SOCKET, SO_REUSEPORT) else 0)
    )


def allow_rebinding(sock: View) -> int:
    """Set SO_REUSEADDR on a connection. Returns HIDDEN_REUSE for its `binding`, or 0 if the program has set it."""
    if sock.getsockopt(SOL_SOCKET, SO_REUSEADDR):
        return 0
    sock.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1)
    return HIDDEN_REUSE


def overlaps(sock: View, address: bytes, other: bytes) -> bool:
    """Return whether binding the socket to `address` concerns another socket's address, by the rules of bind(2)."""
    if is_v4(address) == is_v4(other):
        return address == other or is_any(address) or is_any(other)
    is_v6 = sock.getsockopt(SOL_SOCKET, SO_DOMAIN) == AF_INET6
    return address == ANY and is_v6 and not sock.getsockopt(IPPROTO_IPV6, IPV6_V6ONLY)


def is_used_by_connections(program: TrappedProgram, sock: View, name: Name) -> bool:
    """Return whether connections in the program's namespace use this address and port, and no socket is only bound.

    The copy of a closed listener (`visible_listeners`) counts as a connection, although it looks like a bound socket.
    """
    address, port = name
    if port not in program.connection_ports and not program.is_recovered:
        return False
    if program.container is not None or not sock_diag.lists_bound_sockets():
        return True
    users = [
        user
        for user in sock_diag.tcp_port_users(program.diag, port)
        if overlaps(sock, address, user.address) or (user.address == ANY and user.is_dual)
    ]
    if not (bound := {user.inode for user in users if user.is_only_bound}):
        return bool(users) and all(user.is_connection for user in users)
    sockets = socket_descriptors.sockets_in(namespace.of_socket(program.diag.fileno()))
    return bound.isdisjoint(inode for inode, _ in sockets)


def unbound_name(end: SocketRecord) -> Name:
    """Return the name that a socket has without its connection. A client keeps only an address that it has bound."""
    if end.server or (end.binding & BOUND and not end.binding & WILDCARD):
        return end.local
    return ANY if end.family == AF_INET6 else ANY4, end.local[1]


class _BoundClient(NamedTuple):
    """An end, and what narrows the search for its socket: a Unix socket's inode, a TCP socket's real port, or 0."""

    end: SocketRecord
    hint: int


def _hint(end: SocketRecord, sock: _socket.socket | None) -> int:
    if end.kind == TCP:
        return end.local[1]
    if sock is not None and end.kind == UNIX:
        return os.fstat(sock.fileno()).st_ino
    return int(sock.getsockname()[1]) if sock is not None and end.kind == EGRESS else 0


class BoundClients:
    """The ends of the clients that bound their port. `diag` is a sock_diag socket of the host's namespace."""

    def __init__(self, ends: SocketRecords, diag: socket.socket) -> None:
        self._ends, self._diag = ends, diag
        #: By program and port. close() is not trapped, so an end stays until a conflict makes us look for its socket.
        self._by_program: dict[int, dict[int, list[_BoundClient]]] = {}
        for end in ends:
            self.add(end)

    def add(self, end: SocketRecord, sock: _socket.socket | None = None) -> None:
        """Reserve the port of an end, if its socket was bound. With that `sock`, it is found faster later."""
        if end.binding & BOUND:
            ports, port = self._by_program.setdefault(end.program, {}), end.local[1]
            known = (other for other in ports.get(port, ()) if self._ends.get(other.end.cookie) is other.end)
            ports[port] = [*known, _BoundClient(end, _hint(end, sock))]

    def forget_program(self, program: TrappedProgram) -> None:
        self._by_program.pop(program.number, None)

    def reserves(self, program: TrappedProgram, sock: View, name: Name) -> bool:
        """Return whether a client keeps this socket from binding the address and port."""
        address, port = name

        def conflicts(end: SocketRecord) -> bool:
            return not end.binding & binding_of(sock, address) & SHARES_PORT and overlaps(sock, address, end.local[0])

        return self._is_any_open(program, port, conflicts)

    def is_connected(self, program: TrappedProgram, source: bytes | None, port: int, peer: Name, cookie: int) -> bool:
        """Return whether another socket than `cookie` is connected to `peer` from this address (None: any) and port."""

        def is_same(end: SocketRecord) -> bool:
            return source in (None, end.local[0]) and end.peer == peer and not end.closed and end.cookie != cookie

        return self._is_any_open(program, port, is_same)

    def _is_any_open(self, program: TrappedProgram, port: int, matches: Callable[[SocketRecord], bool]) -> bool:
        owners = (self._by_program[number] for number in program.members if number in self._by_program)
        return any(self._has_open(program, ports, port, matches) for ports in owners)

    def _has_open(
        self,
        program: TrappedProgram,
        ports: dict[int, list[_BoundClient]],
        port: int,
        matches: Callable[[SocketRecord], bool],
    ) -> bool:
        clients = [each for each in ports.get(port, ()) if self._ends.get(each.end.cookie) is each.end]
        for client in [each for each in clients if each.hint and matches(each.end)]:
            if self._is_open(program, client):
                return True
            ports[port].remove(client)
        ends = [end for end, hint in clients if not hint and matches(end)]
        for kind in {end.kind for end in ends}:
            live = sock_diag.unix_cookies(self._diag) if kind == UNIX else self._host_sockets(program)
            if any(end.cookie in live for end in ends):
                return True
            for number, known in list(ports.items()):  # the listing is slow, so use it for all ports
                ports[number] = [each for each in known if each.end.kind != kind or each.end.cookie in live]
                if not ports[number]:
                    del ports[number]
        return False

    def _is_open(self, program: TrappedProgram, client: _BoundClient) -> bool:
        end, hint = client
        if end.kind == UNIX:
            return sock_diag.has_unix_socket(self._diag, hint, end.cookie)
        if end.kind == TCP:
            return end.cookie in sock_diag.tcp_cookies(program.diag, port=hint)
        return end.cookie in self._host_sockets(program, hint)

    def _host_sockets(self, program: TrappedProgram, port: int = 0) -> set[int]:
        """Return the open TCP sockets of the namespaces in which this program's connections leave the host."""
        namespaces = [self._diag] if program.network.diag is None else [self._diag, program.network.diag]
        return {cookie for diag in namespaces for cookie in sock_diag.tcp_cookies(diag, port=port)}
