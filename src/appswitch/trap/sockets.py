"""The `Listener` record, and functions that copy options from a program's socket to its replacement.

A *cookie* is a socket's SO_COOKIE. A listener's *real port* is the host's TCP port at which other hosts reach it. Each
connection there starts with an *identity header*, which names the client and is authenticated by a MAC.
"""

import _socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from socket import AF_INET, AF_INET6, IPPROTO_IPV6, IPPROTO_TCP, IPV6_V6ONLY, SOL_SOCKET
from typing import NamedTuple

from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.libc import libc
from appswitch.linux.sockets import sockopt
from appswitch.linux.sockets.sockopt import SO_REUSEADDR
from appswitch.model.address import is_v4, pack
from appswitch.model.service import Service
from appswitch.model.serving.listener_option_table import ON_UNIX, keys_with
from appswitch.peer.header.connection import Header
from appswitch.peer.header.window import Windows
from appswitch.table.connections.ends import Options
from appswitch.trap.answering.waiting_calls import WaitingCall
from appswitch.util.limits.bounded_dict import BoundedDict

_MAX_CACHED_THREADS = 256
#: The maximum number of clients whose admission is cached for one listener.
_MAX_ADMITTED = 1024
#: Trapped options that a Unix socket supports itself, so that they need only be copied.
SUPPORTED_BY_UNIX = keys_with(ON_UNIX)
#: getsockopt() returns twice the value that was set (socket(7)).
DOUBLED_OPTIONS = {(SOL_SOCKET, sockopt.SO_SNDBUF), (SOL_SOCKET, sockopt.SO_RCVBUF)}
#: These name a device in the program's namespace, but the replacement may belong to the host's.
DEVICE_OPTIONS = {(SOL_SOCKET, sockopt.SO_BINDTODEVICE), (SOL_SOCKET, sockopt.SO_BINDTOIFINDEX)}
#: TCP_FASTOPEN_CONNECT would delay the SYN until the program sends. IPV6_V6ONLY would exclude IPv4 hosts.
NOT_COPIED = {(IPPROTO_TCP, sockopt.TCP_FASTOPEN_CONNECT), (IPPROTO_IPV6, IPV6_V6ONLY)}


def apply_options(sock: _socket.socket, options: Options) -> None:
    """Apply option values that were read from another socket. Options that the socket rejects are skipped."""
    for (level, name), value in options.items():
        if (level, name) in DEVICE_OPTIONS:
            continue
        if (level, name) in DOUBLED_OPTIONS:
            value = (int.from_bytes(value[:4], "little") // 2).to_bytes(4, "little")
        try:
            sock.setsockopt(level, name, value)
        except OSError:
            continue  # for example, an option that needs a bound or connected socket


@contextmanager
def temporary_option(sock: _socket.socket, level: int, name: int, value: bytes) -> Iterator[None]:
    """Give an option this value for the duration of a `with` block."""
    saved = sock.getsockopt(level, name, len(value))
    if saved == value:
        yield
        return
    sock.setsockopt(level, name, value)
    try:
        yield
    finally:
        sock.setsockopt(level, name, saved)


def name_of(sock: _socket.socket) -> tuple[bytes, int]:
    """Return the address and port that the kernel reports for a TCP or UDP socket."""
    host, port = sock.getsockname()[:2]
    return pack(host.partition("%")[0]), port


def server_family(address: bytes, *, is_dual: bool) -> int:
    """Return the family of a socket that is accepted at this address. A dual listener has IPv6, and takes IPv4 too."""
    return AF_INET6 if is_dual or not is_v4(address) else AF_INET


def copy_to_remote(options: Options, new: _socket.socket) -> None:
    """Copy a program's options to a socket that connects to another host."""
    apply_options(new, {key: value for key, value in options.items() if key not in NOT_COPIED})


class Admitted(NamedTuple):
    """Another host's identity header that has passed all checks, against this row and this version of the table.

    `source` is the IPv4 address, as a number, from which the header must come, or 0 for any.
    """

    header: Header
    row: Service
    version: int = 0
    source: int = 0


@dataclass(slots=True)
class Listener:
    """A program's listening TCP socket (the *native* one), and the Unix listener that has replaced it."""

    cookie: int  # of the Unix listener
    native_cookie: int  # of the native socket
    program: int
    family: int
    name: tuple[bytes, int]  # the address and port that getsockname() reports
    row: Service  # its entry in the service table
    native: int  # our descriptor of the native socket, which keeps the port reserved in the program's namespace
    real_port_fd: int = -1
    holder: tuple[int, int] = (0, -1)  # the process and number of the descriptor that was replaced, if known
    options: Options = field(default_factory=dict)  # the TCP options that we emulate
    inherited: list[tuple[int, int, bytes]] = field(default_factory=list)  # (level, name, value) for accepted sockets
    untrapped: bytes = b""  # the values of `listener_options.UNTRAPPED_SIZES` that `inherited` is up to date with
    waiting: dict[int, WaitingCall] = field(default_factory=dict)  # the threads blocked in accept(), oldest first
    acceptor: Acceptor | None = None  # accepts at the real port
    previous_acceptor: Acceptor | None = None  # accepts at the old real port, while a cluster moves to WireGuard
    handle: int = 0  # the event loop's ID for a one-shot epoll watch, which wakes `waiting` when a client connects
    number: int = -1  # the descriptor number that identifies the watch to epoll; reserved so that no file reuses it
    armed: bool = False  # whether the watch will report the next connection
    is_kept_open: bool = (
        False  # whether we keep the Unix listener open, at `number`, as a blocked accept() does natively
    )
    is_shared: bool = False  # whether we keep it open for processes that have the native socket (`shared_listeners`)
    is_stored_wrapped: bool = False  # whether the supervisor gets the native socket in a wrapper, which `lsof` skips
    defer_seconds: int = 0  # its TCP_DEFER_ACCEPT
    has_chosen_port: bool = False  # whether the program has asked for any free port
    replaced_cookie: int = 0  # of the shut-down listener that this one replaces; other processes may still have it
    windows: Windows = field(default_factory=Windows)  # replay protection for identity headers
    #: The threads that have called accept().
    accepted_by: dict[int, None] = field(default_factory=lambda: BoundedDict(_MAX_CACHED_THREADS, evict_all=True))
    full_at: float | None = None  # when a connection at the real port last had to wait for space in a queue
    accepts: int = 0  # the number of connections accepted so far
    host_ports: frozenset[object] | None = None  # where its program publishes it (`ProgramOptions.host_ports`)
    #: Verified identity headers, by the bytes that repeat. On a match, C code checks only the MAC and the counter.
    admitted: dict[bytes, Admitted] = field(default_factory=lambda: BoundedDict(_MAX_ADMITTED, evict_all=True))

    def note_thread(self, thread: int) -> None:
        """Record that a thread has called accept()."""
        self.accepted_by[thread] = None


def release_port(native: int) -> None:
    """Let other sockets bind the port of a closed listener, although its process may keep a copy of its socket.

    This must work when the worker has no free descriptor, so it creates no socket object.
    """
    on = struct.pack("i", 1)
    libc.setsockopt(native, SOL_SOCKET, SO_REUSEADDR, on, len(on))
