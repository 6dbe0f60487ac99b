"""Hands the server's socket of a new connection (its "end") to the server program's listener.

The client's worker creates both ends. A program's listener is really a Unix socket, and the worker makes a short-lived
"carrier" connection to it, which passes the server's end and the addresses. The connection thus waits in
the kernel's own accept queue, wakes the server as a TCP connection would, and survives a worker's death.

For example, the program `web` listens on port 80 and waits in epoll_wait(), and a client on the same host connects.

1. At `web`'s listen(), its worker has put a Unix listener in the place of the TCP socket (`trap/calls/listen.py`).
2. The client's worker connects the client's socket to an acceptor in the client's own namespace, and accepts that
   connection (`trap/transports/tcp.py`). The accepted socket is the end that `web` must get.
3. The worker connects a carrier to the Unix listener (`open_carrier`), and sends the end over it with both virtual
   addresses (`send`). It then closes its copy of the end, and the carrier. The client can already send data.
4. The carrier now waits in the listener's accept queue. So the kernel reports the listener as readable, and `web`
   calls accept(), which is trapped (`trap/calls/accept.py`).
5. `web`'s worker accepts the carrier from a copy of the listener. `Receiver.receive` checks that a process of this
   switch has made the carrier, takes the end and the addresses out, and closes the carrier.
6. That worker writes the client's virtual address into accept()'s buffer, installs the end in `web`, and answers with
   the new descriptor's number. From here on, the data passes through the kernel alone.

If `web` is already parked in a blocking accept() with the client's worker, no carrier is needed, and step 6 follows
step 2. If the accept queue is full, `open_carrier` fails, and the client waits (`trap/transports/full_queue.py`).
"""

import _socket
import logging
import os
import select
import socket
import struct
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from appswitch.linux import features
from appswitch.linux.sockets.sockopt import SO_PASSRIGHTS, SO_SNDBUFFORCE
from appswitch.linux.sockets.tcp import RESET_AT_CLOSE
from appswitch.linux.sockets.view import view
from appswitch.peer import unix_reset
from appswitch.table.connections.ends import TCP, UNIX
from appswitch.table.telemetry.counters import Counters

log = logging.getLogger("appswitch.worker")

#: The bytes that can be written before the peer reads. A TCP loopback connection buffers 4 MB too.
SEND_BUFFER = 4 << 20
_ADDRESSES = struct.Struct("!B16sH16sHQ")  # the fields of `ConnectionAddresses`
_ANCILLARY = socket.CMSG_SPACE(4)
_CREDENTIALS = struct.Struct("iII")
ARRIVAL_MS = 20  # enough for another worker to get from connect() to sendmsg() or on to close(), unless it is delayed
# These are plain ints, because operations on the enums of `socket` cost microseconds.
_NO_WAIT = int(socket.MSG_DONTWAIT | socket.MSG_CMSG_CLOEXEC)
_UNIX, _CARRIER = int(socket.AF_UNIX), int(socket.SOCK_STREAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
_polls: dict[int, select.poll] = {}


class ConnectionAddresses(NamedTuple):
    """A carrier's message: the end's kind, and both virtual addresses. See `reset_unless_accepted` for `marker`."""

    kind: int
    client: bytes
    client_port: int
    server: bytes
    server_port: int
    marker: int = 0


@dataclass(frozen=True, slots=True)
class Buffers:
    """How this process gives a Unix pair buffers as large as TCP's. `option` is SO_SNDBUF or SO_SNDBUFFORCE.

    net.core.wmem_max limits the former. `pass_rights` means that SO_PASSRIGHTS exists.
    """

    option: int
    pass_rights: bool

    @classmethod
    def probe(cls) -> Buffers:
        with socket.socket(socket.AF_UNIX) as sock:
            option = SO_SNDBUFFORCE
            try:
                sock.setsockopt(socket.SOL_SOCKET, option, SEND_BUFFER)
            except PermissionError:
                option = socket.SO_SNDBUF
            try:
                sock.setsockopt(socket.SOL_SOCKET, SO_PASSRIGHTS, 0)
                pass_rights = not features.left_out(features.PASS_RIGHTS)
            except OSError:  # before Linux 6.16
                pass_rights = False
        return cls(option, pass_rights)

    def apply(self, sock: _socket.socket) -> None:
        sock.setsockopt(socket.SOL_SOCKET, self.option, SEND_BUFFER)
        if self.pass_rights:
            sock.setsockopt(socket.SOL_SOCKET, SO_PASSRIGHTS, 0)  # TCP cannot pass descriptors either


class Peers:
    """Recognizes the processes of this switch, by the file of pids that the supervisor maintains."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._uid = os.geteuid()
        self._pids: set[int] = {os.getpid()}

    def is_ours(self, carrier: _socket.socket) -> bool:
        """Return whether a process of the switch made this connection (SO_PEERCRED)."""
        credentials = carrier.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
        pid, uid, _ = _CREDENTIALS.unpack(credentials)
        if uid != self._uid:
            return False
        if pid not in self._pids:
            self._read()
        return pid in self._pids

    def _read(self) -> None:
        with suppress(FileNotFoundError), open(self._path, "rb") as file:
            data = file.read()
            self._pids = {pid for (pid,) in struct.iter_unpack("=Q", data[: len(data) // 8 * 8]) if pid} | {os.getpid()}


def open_carrier(listener: str) -> _socket.socket:
    """Take a slot in a listener's accept queue. Raises BlockingIOError if it is full, another OSError if closed."""
    carrier = _socket.socket(_UNIX, _CARRIER, 0)
    try:
        carrier.connect(listener)
    except BaseException:
        carrier.close()
        raise
    return carrier


def reset_unless_accepted(client: _socket.socket, addresses: ConnectionAddresses) -> ConnectionAddresses:
    """Send a marker byte, so that closing the listener before accept() resets the client. Return what to send."""
    client.send(b"\0")
    return addresses._replace(marker=1)


def send(carrier: _socket.socket, end: int, addresses: ConnectionAddresses) -> None:
    """Send the server's end and its addresses. The caller must close the end first, and then the carrier.

    The receiver waits for that, so that the server's close() is the end's last one.
    """
    if addresses.kind == TCP:
        # Until it is accepted, closing the listener must reset the connection, as it does natively.
        view(end).setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_AT_CLOSE)
    carrier.sendmsg([_ADDRESSES.pack(*addresses)], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, end.to_bytes(4, "little"))])


def pack(addresses: ConnectionAddresses) -> bytes:
    """Return a carrier's message. It equals `struct connection_addresses` of the C extension."""
    return _ADDRESSES.pack(*addresses)


def unpack(message: bytes) -> ConnectionAddresses:
    return ConnectionAddresses(*_ADDRESSES.unpack(message))


def queue(listener: str, end: int, message: bytes) -> None:
    """Queue the only copy of an end, and close it. It raises as `open_carrier` does, and the end then stays open."""
    carrier = _socket.socket(_UNIX, _CARRIER, 0)
    try:
        carrier.connect(listener)
        carrier.sendmsg((message,), ((socket.SOL_SOCKET, socket.SCM_RIGHTS, end.to_bytes(4, "little")),))
        os.close(end)
    finally:
        carrier.close()


class Receiver:
    """Takes the server's ends out of the carriers that are accepted from listeners."""

    def __init__(self, peers: Peers, buffers: Buffers, counters: Counters, postpone: Callable[[int], None]) -> None:
        """`postpone` is called with a carrier whose message has not arrived yet, and must retry `receive` later."""
        self._peers, self._buffers, self._counters, self._postpone = peers, buffers, counters, postpone
        #: The carriers that `postpone` is waiting on, each with the path of its listener.
        self.late_carriers: dict[int, str] = {}

    def receive(self, fd: int) -> tuple[int, ConnectionAddresses] | None:
        """Return the end and its addresses from the carrier `fd`, or None if they are missing or not the switch's.

        Closes `fd`, unless it is postponed.
        """
        carrier = view(fd)
        end = -1  # setting it to `fd` keeps that open
        try:
            if not self._peers.is_ours(carrier):
                self._refuse("a process outside the switch connected to a listener's Unix socket; closed")
                return None
            try:
                received = _read_addresses(carrier)
            except BlockingIOError:
                end = fd
                self._postpone(fd)
                return None
            if received is None:
                return None
            addresses, end = received
            _await_sender(carrier)
            if addresses.marker:
                view(end).recv(1, _NO_WAIT)
                addresses = addresses._replace(marker=0)
            if addresses.kind == UNIX and unix_reset.urgent_byte(view(end)) == unix_reset.BYTE:
                end = self.apply_reset(end)
            return (end, addresses) if end >= 0 else None
        finally:
            if end != fd:
                os.close(fd)

    def reset(self, fd: int) -> None:
        """Close the carrier `fd`, and reset the connection that it brings. A Unix pair's unread marker does that."""
        with suppress(OSError):  # its message is late, so the sender finds the carrier closed
            if self._peers.is_ours(view(fd)) and (received := _read_addresses(view(fd))):
                _addresses, end_fd = received
                with socket.socket(fileno=end_fd) as end:
                    end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_AT_CLOSE)
        os.close(fd)

    def apply_reset(self, end: int) -> int:
        """Return the end, or its replacement, of a connection whose client has set SO_LINGER {1, 0} before accept()."""
        if (replacement := unix_reset.apply_request(end, self._buffers.apply)) != end:
            os.close(end)
        return replacement

    def _refuse(self, message: str) -> None:
        self._counters.add("strangers")
        log.warning(message)


def _read_addresses(carrier: _socket.socket) -> tuple[ConnectionAddresses, int] | None:
    """Return a carrier's addresses and end, or None if either is missing. Raises BlockingIOError if they are late."""
    try:
        data, ancillary, _, _ = carrier.recvmsg(_ADDRESSES.size, _ANCILLARY, _NO_WAIT)
    except BlockingIOError:
        # Another worker is between its connect and its send. That is usually brief; if it has died, we get EOF.
        wait_readable(carrier.fileno(), ARRIVAL_MS)
        data, ancillary, _, _ = carrier.recvmsg(_ADDRESSES.size, _ANCILLARY, _NO_WAIT)
    if len(data) != _ADDRESSES.size or not ancillary:
        return None
    _level, _type, rights = ancillary[0]
    return ConnectionAddresses(*_ADDRESSES.unpack(data)), int.from_bytes(rights[:4], "little")


def _await_sender(carrier: _socket.socket) -> None:
    """Wait briefly until another process has closed the carrier, and so its copy of the end."""
    if not poll_now(carrier.fileno()):
        pid, _, _ = _CREDENTIALS.unpack(carrier.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
        if pid != os.getpid():
            wait_readable(carrier.fileno(), ARRIVAL_MS)


def wait_readable(fd: int, timeout_ms: int) -> int:
    """Wait until a descriptor is readable or hung up. Return its poll events, or 0 after the timeout."""
    poll = _polls.get(fd)
    if poll is None:
        poll = _polls[fd] = select.poll()
        poll.register(fd, select.POLLIN | select.POLLRDHUP)
    for _fd, events in poll.poll(timeout_ms):
        return events
    return 0


def poll_now(fd: int) -> int:
    return wait_readable(fd, 0)


#: The poll events of a listener that was shut down.
SHUTDOWN_EVENTS = select.POLLHUP | select.POLLRDHUP
