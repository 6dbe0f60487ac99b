"""Reserves the ports of a program's bound TCP sockets, whose addresses exist only in the storage of BPF *hooks*.

Such a socket belongs to the host's namespace, and is not really bound, so the kernel would let any number of them have
one port. Two tricks restore the kernel's own behaviour.

The first tells which sockets are still open. close() is not trapped, and a copy of a socket in the worker would keep it
open. But an epoll does not keep its files open: the kernel removes an entry when the socket's last descriptor is
closed, in whichever process (epoll(7)). So each bound socket is added to an epoll that is never waited on, and the
worker closes its copy. The epoll's file in /proc/self/fdinfo lists the remaining entries with their 64 bits of user
data, which hold a `_Reservation`. The supervisor has a copy of the epoll, so the next worker reads the same list.

The second decides whether a bind() conflicts with those sockets, without imitating the kernel's rules for wildcards,
SO_REUSEADDR, SO_REUSEPORT and IPV6_V6ONLY. Each open socket that has the port gets a *twin* for a moment: a socket with
the same address and options, which is really bound in the program's private namespace. The new socket's twin is then
bound there too, and the kernel's answer is the program's. The options may have changed since the bind(), so they are
read from the program's socket, which is found by its inode. Sockets that were bound alike need only one twin.
"""

import _socket
import os
import select
import socket
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from socket import AF_INET6, SO_DOMAIN, SO_REUSEADDR, SO_REUSEPORT, SOL_SOCKET
from typing import NamedTuple

from appswitch.features.kernel import layout
from appswitch.features.kernel.hooks import Hooks
from appswitch.features.kernel.layout import SocketState
from appswitch.launch.namespace_setup import DEVICE
from appswitch.linux.isolation import other_namespace
from appswitch.linux.process import epoll, procfs
from appswitch.linux.sockets import sockaddr
from appswitch.linux.sockets.sockopt import IP_FREEBIND, LOOPBACK_INDEX
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.address import OWN_LINK, is_link_local6
from appswitch.trap.calls.bind import raw_bind
from appswitch.trap.inspection.socket_finder import SocketFinder
from appswitch.trap.program import Borrowed, TrappedProgram
from appswitch.trap.supervisor_link import SupervisorLink

#: Closed sockets are forgotten when the entries have doubled, and grown by at least this many.
_PRUNE_THRESHOLD = 128


def key_of(program: int) -> str:
    """Return the key under which the supervisor stores a program's epoll."""
    return f"bound-{program}"


class _Reservation(NamedTuple):
    """The data of an epoll entry. Sockets of one `kind` were bound to the same address with the same options.

    It has 32 bits for the socket's inode, 16 for the port, and 16 for the kind, which is a checksum.
    """

    inode: int
    port: int
    kind: int

    def packed(self) -> int:
        return self.inode << 32 | self.port << 16 | self.kind

    @classmethod
    def unpack(cls, data: int) -> _Reservation:
        return cls(data >> 32, data >> 16 & 0xFFFF, data & 0xFFFF)


class BoundSockets:
    """One program's bound sockets. `port in` tests whether an open one has that port."""

    def __init__(self, program: TrappedProgram, hooks: Hooks, supervisor: SupervisorLink) -> None:
        self._program = program
        self._hooks = hooks
        self._supervisor = supervisor
        self._epoll = -1
        self._by_port: dict[int, dict[_Reservation, SocketFinder]] = {}
        self._adds_until_prune = _PRUNE_THRESHOLD

    def resume(self, fd: int) -> None:
        """Take ownership of the previous worker's epoll."""
        self._epoll = fd
        host = procfs.network_namespace(os.getpid())
        for each in self._open_reservations():
            self._by_port.setdefault(each.port, {})[each] = SocketFinder(host, each.inode)

    def close(self) -> None:
        if self._epoll >= 0:
            os.close(self._epoll)

    def add(self, call: Call, sock: Borrowed, state: SocketState) -> None:
        """Reserve the port in `state` for the socket of this bind(). Raises OSError if resources are short."""
        if self._epoll < 0:
            with select.epoll() as created:
                self._epoll = os.dup(created.fileno())
            self._supervisor.store(key_of(self._program.number), self._program.number, [self._epoll])
        options = bytes((sock.getsockopt(SOL_SOCKET, SO_REUSEADDR), state.reuseport, state.v6only))
        new = _Reservation(os.fstat(sock.fileno()).st_ino, state.local_port, zlib.crc32(state.local + options) & 0xFFFF)
        # The entry asks for no event. Only its presence and its data matter.
        try:
            epoll.add(self._epoll, sock.fileno(), select.EPOLLONESHOT, new.packed())
        except FileExistsError:  # the call was interrupted before
            epoll.modify(self._epoll, sock.fileno(), select.EPOLLONESHOT, new.packed())
        self._by_port.setdefault(new.port, {})[new] = SocketFinder.of_call(self._program, call, sock)
        self._adds_until_prune -= 1
        if self._adds_until_prune <= 0:
            self._prune()

    def __contains__(self, port: object) -> bool:
        return isinstance(port, int) and any(self._holders(port))

    @contextmanager
    def occupied(self, port: int) -> Iterator[None]:
        """Bind twins of the sockets that have this port, for the duration of the block."""
        with ExitStack() as twins:
            for sock, state in self._holders(port):
                twin = twins.enter_context(closing(new_twin(self._program, sock, state)))
                # This fails only if the twin of a listener or of another holder already occupies the address.
                raw_bind(twin.fileno(), twin_address(self._program, twin, state.local, port))
            yield

    def _holders(self, port: int) -> Iterator[tuple[_socket.socket, SocketState]]:
        """Yield one open socket of each kind that has this port. Listeners are omitted: they have lasting twins."""
        kinds = set()
        for each, finder in list(self._by_port.get(port, {}).items()):
            if each.kind in kinds or each not in self._by_port.get(port, ()):
                continue
            # If the socket has left its descriptor, the epoll tells whether searching all processes is worthwhile.
            if (fd := finder.copy(lambda: each in self._prune())) >= 0:  # noqa: B023
                with closing(_socket.socket(fileno=fd)) as sock:
                    state = self._hooks.state(sock)
                    if state.bound and state.local_port == port and state.role != layout.LISTENER:
                        kinds.add(each.kind)
                        yield sock, state

    def _open_reservations(self) -> set[_Reservation]:
        return set(map(_Reservation.unpack, epoll.data_of(f"/proc/self/fdinfo/{self._epoll}")))

    def _prune(self) -> set[_Reservation]:
        """Forget the closed sockets, and return the reservations of the others."""
        remaining = self._open_reservations()
        before = self._by_port
        self._by_port = {}
        self._adds_until_prune = len(remaining) + _PRUNE_THRESHOLD
        for each in remaining:
            with suppress(KeyError):
                finder = before[each.port][each]
                self._by_port.setdefault(each.port, {})[each] = finder
        return remaining


def new_twin(program: TrappedProgram, sock: Borrowed, state: SocketState) -> _socket.socket:
    """Return a new socket in the program's private namespace, with the options that affect bind()."""
    with other_namespace.of_socket(program.diag.fileno()):
        twin = _socket.socket(sock.getsockopt(SOL_SOCKET, SO_DOMAIN), socket.SOCK_STREAM)
    for option in ((SOL_SOCKET, SO_REUSEADDR), (socket.IPPROTO_IP, IP_FREEBIND)):
        twin.setsockopt(*option, sock.getsockopt(*option))
    twin.setsockopt(SOL_SOCKET, SO_REUSEPORT, state.reuseport)
    if twin.family == AF_INET6:
        twin.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, state.v6only)
    return twin


def requested_address(program: TrappedProgram, twin: _socket.socket, raw: bytes) -> bytes:
    """Return a twin's struct sockaddr for that of a bind(). For TCP, fe80::1%lo is the same address as fe80::1%as0."""
    if sockaddr.scope_id(raw) == LOOPBACK_INDEX and twin.family == int.from_bytes(raw[:2], "little") == AF_INET6:
        address, port = sockaddr.decode(raw)
        if address == OWN_LINK:
            return twin_address(program, twin, address, port)
    return raw


def twin_address(program: TrappedProgram, twin: _socket.socket, address: bytes, port: int) -> bytes:
    """Return the struct sockaddr for a twin. The scope of a link-local address is the program's only device."""
    raw = sockaddr.encode(twin.family, program.hostname_ports.real(address), port)
    if not is_link_local6(address):
        return raw
    with other_namespace.of_socket(program.diag.fileno()):
        return raw[: sockaddr.IN6_MINIMUM] + layout.U32.pack(socket.if_nametoindex(DEVICE))
