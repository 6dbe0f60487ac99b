"""Lists Unix and TCP sockets with sock_diag(7). Sockets are identified by their SO_COOKIE.

The parameter `netlink` is a socket from `open_socket`, and selects the network namespace.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from typing import NamedTuple

from appswitch.linux import netlink_frames as frames

_NETLINK_SOCK_DIAG = 4
_SOCK_DIAG_BY_FAMILY = 20
_V4_MAPPED_PREFIX = bytes(10) + b"\xff\xff"
_MAX_ATTEMPTS = 5
_ALL_STATES = 0xFFFFFFFF
LISTEN = 1 << 10
_SYN_SENT, _TIME_WAIT, _CLOSE_WAIT = 1 << 2, 1 << 6, 1 << 8
_UNFINISHED = 1 << 1 | 1 << 3 | 1 << 8  # ESTABLISHED, SYN_RECV, CLOSE_WAIT
_RECEIVE_SHUT = 1
_DIAG_SHUTDOWN = 6  # UNIX_DIAG_SHUTDOWN
_SHOW_QUEUE = 0x10  # UDIAG_SHOW_RQLEN
_NESTED, _REQUEST_STORAGES, _REQUEST_MAP = 0x8000, 2, 1
#: INET_DIAG_SK_BPF_STORAGES, SK_DIAG_BPF_STORAGE, SK_DIAG_BPF_STORAGE_MAP_VALUE
_PATH_TO_VALUE = (20, 1, 3)
_INET_ANSWER_SIZE = 72

_UNIX_REQUEST = struct.Struct("=BBHIII8s")
_UNIX_ANSWER = struct.Struct("=BBBBI8s")
_QUEUE = struct.Struct("=20xI")  # the first attribute of a reply
_INET_REQUEST = struct.Struct("=BBBBI48s")


def open_socket() -> socket.socket:
    """Open a sock_diag socket. It reports on the current network namespace, wherever it is used later."""
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, _NETLINK_SOCK_DIAG)


def unix_cookies(netlink: socket.socket, states: int = _ALL_STATES) -> set[int]:
    """Return the cookies of all Unix sockets in these states (a mask of 1 << TCP_*)."""
    request = _UNIX_REQUEST.pack(socket.AF_UNIX, 0, 0, states, 0, 0, b"\xff" * 8)
    return {_cookie(body, 8) for body in _dump(netlink, request)}


def unix_listeners(netlink: socket.socket) -> dict[int, bool]:
    """Map the cookie of each listening Unix socket to whether it accepts connections, which shutdown(2) stops."""
    request = _UNIX_REQUEST.pack(socket.AF_UNIX, 0, 0, LISTEN, 0, 0, b"\xff" * 8)
    return {_cookie(body, 8): not _is_shut_down(body) for body in _dump(netlink, request)}


def unix_queues(netlink: socket.socket) -> dict[int, int]:
    """Return the length of each Unix listener's accept queue by cookie, omitting empty queues."""
    request = _UNIX_REQUEST.pack(socket.AF_UNIX, 0, 0, LISTEN, 0, _SHOW_QUEUE, b"\xff" * 8)
    lengths = ((body, _QUEUE.unpack_from(body)[0]) for body in _dump(netlink, request))
    return {_cookie(body, 8): length for body, length in lengths if length}


def _is_shut_down(body: bytes) -> bool:
    """Return whether a unix_diag_msg reports a shutdown for reading."""
    return bool(frames.attributes(body, _UNIX_ANSWER.size).get(_DIAG_SHUTDOWN, b"\0")[0] & _RECEIVE_SHUT)


def tcp_cookies(netlink: socket.socket, states: int = _ALL_STATES) -> set[int]:
    """Return the cookies of the bound or connected TCP sockets in these states that some process has open.

    Closed sockets are omitted, because they linger for a minute or more, mostly in TIME_WAIT.
    """
    return {_cookie(body, 44) for body in _tcp_sockets(netlink, states)}


def tcp_peers(netlink: socket.socket) -> dict[int, tuple[bytes, int]]:
    """Return the peer's address (as IPv6) and port of each TCP socket that is not listening, by cookie."""
    return {_cookie(body, 44): _peer(body) for body in _tcp_sockets(netlink, _ALL_STATES & ~LISTEN)}


def tcp_connecting(netlink: socket.socket) -> set[int]:
    """Return the cookies of the sockets in SYN_SENT."""
    return tcp_cookies(netlink, _SYN_SENT)


def tcp_connecting_to(netlink: socket.socket, address: bytes) -> dict[int, int]:
    """Return the inodes of the sockets in SYN_SENT to this address (as IPv6), by cookie."""
    bodies = (body for body in _tcp_sockets(netlink, _SYN_SENT) if _peer(body)[0] == address)
    return {_cookie(body, 44): struct.unpack_from("=I", body, 68)[0] for body in bodies}


def tcp_open_to(netlink: socket.socket) -> dict[int, tuple[int, tuple[bytes, int]]]:
    """Map the inode of each open TCP connection to its cookie and its peer's address (as IPv6) and port."""
    bodies = _tcp_sockets(netlink, _ALL_STATES & ~LISTEN)
    return {struct.unpack_from("=I", body, 68)[0]: (_cookie(body, 44), _peer(body)) for body in bodies}


def _peer(body: bytes) -> tuple[bytes, int]:
    return _V4_MAPPED_PREFIX + body[24:28] if body[0] == socket.AF_INET else body[24:40], int.from_bytes(body[6:8])


def tcp_ports_listening(netlink: socket.socket) -> set[int]:
    """Return the ports of the TCP listeners that are not bound to a device."""
    return {int.from_bytes(body[4:6]) for body in _tcp_sockets(netlink, LISTEN) if not any(body[40:44])}


def tcp_ports_connected(netlink: socket.socket) -> set[int]:
    """Return the local ports of connections that this side has not closed, even in a handshake or an accept queue."""
    return {int.from_bytes(body[4:6]) for body in _tcp_sockets(netlink, _UNFINISHED, unowned=True)}


def tcp_owner(local: tuple[bytes, int], peer: tuple[bytes, int]) -> int | None:
    """Return the uid of the socket with exactly these endpoints (addresses as IPv6) in this namespace, or None."""
    v4 = local[0].startswith(_V4_MAPPED_PREFIX)
    ends = b"".join((address[12:] + bytes(12) if v4 else address) for address, _ in (local, peer))
    name = struct.pack("!HH", local[1], peer[1]) + ends + bytes(4) + b"\xff" * 8
    request = _INET_REQUEST.pack(socket.AF_INET if v4 else socket.AF_INET6, socket.IPPROTO_TCP, 0, 0, _ALL_STATES, name)
    with open_socket() as netlink:
        netlink.send(frames.pack(_SOCK_DIAG_BY_FAMILY, frames.REQUEST, request, 1))
        kind, _, body = next(frames.messages(netlink.recv(1 << 12, socket.MSG_DONTWAIT)))
    # If there is no such connection, the kernel returns a listener on that port. A closed socket has no inode.
    if kind != _SOCK_DIAG_BY_FAMILY or _peer(body) != peer or not any(body[68:72]):
        return None
    return int(struct.unpack_from("=I", body, 64)[0])


class SocketWithStorage(NamedTuple):
    """A TCP socket, and its `value` in a BPF map of socket storage. `inode` is 0 if no process has it open."""

    cookie: int
    family: int
    inode: int
    is_unfinished: bool
    has_unread_data: bool
    value: bytes


def tcp_storage(netlink: socket.socket, storage: int) -> list[SocketWithStorage]:
    """Return the sockets that have a value in the BPF map with the descriptor `storage`. This needs root."""
    storage_request = frames.attribute(
        _REQUEST_STORAGES | _NESTED, frames.attribute(_REQUEST_MAP, struct.pack("=I", storage))
    )
    sockets = []
    for body in _tcp_sockets(netlink, _ALL_STATES, unowned=True, attributes=storage_request):
        value = body[_INET_ANSWER_SIZE:]
        for kind in _PATH_TO_VALUE:
            inside = frames.attributes(value, 0)
            value = inside.get(kind) or inside.get(kind | _NESTED, b"")
        if value:
            inode, unfinished = int.from_bytes(body[68:72], "little"), bool(1 << body[1] & _UNFINISHED)
            unread = int.from_bytes(body[56:60], "little") - (1 << body[1] == _CLOSE_WAIT)  # a FIN counts as a byte
            sockets.append(SocketWithStorage(_cookie(body, 44), body[0], inode, unfinished, unread > 0, value))
    return sockets


def _tcp_sockets(netlink: socket.socket, states: int, *, unowned: bool = False, attributes: bytes = b"") -> list[bytes]:
    """Return an inet_diag_msg for each TCP socket in these states. `unowned` includes those that no process has
    open.
    """
    bodies = []
    for family in (socket.AF_INET, socket.AF_INET6):
        request = _INET_REQUEST.pack(family, socket.IPPROTO_TCP, 0, 0, states & ~_TIME_WAIT, bytes(40) + b"\xff" * 8)
        # In struct inet_diag_msg, the cookie is at offset 44 and the inode at 68. The inode is 0 without an owner.
        bodies += [body for body in _dump(netlink, request + attributes) if unowned or any(body[68:72])]
    return bodies


def _cookie(body: bytes, offset: int) -> int:
    low, high = struct.unpack_from("=II", body, offset)
    return int(low | high << 32)


def _dump(netlink: socket.socket, request: bytes) -> list[bytes]:
    """Request a dump, and return the bodies of its messages. Raises OSError (EBUSY) if no attempt was complete.

    Other processes may share the socket, or may have died in the middle of a dump on it.
    """
    for _ in range(_MAX_ATTEMPTS):
        request_id = int.from_bytes(os.urandom(4))
        _drain(netlink)  # discard leftovers, which also completes another process's dump
        netlink.send(frames.pack(_SOCK_DIAG_BY_FAMILY, frames.DUMP, request, request_id))
        answer = _read_reply(netlink, request_id)
        if answer is not None:
            return answer
    raise OSError(errno.EBUSY, os.strerror(errno.EBUSY))


def _read_reply(netlink: socket.socket, request_id: int) -> list[bytes] | None:
    """Read the reply with this sequence number. Return None if a part is missing, or another dump was in progress."""
    bodies: list[bytes] = []
    while True:
        try:
            # The kernel replies immediately. Never block, because another process may have read the reply.
            data = netlink.recv(1 << 16, socket.MSG_DONTWAIT)
        except OSError:
            return None
        for kind, sequence, body in frames.messages(data):
            if sequence != request_id:
                continue
            if kind == frames.ERROR and frames.error_number(body) == errno.EBUSY:
                return None
            if kind in (frames.DONE, frames.ERROR):  # an error means that the kernel lacks this kind of socket
                return bodies
            bodies.append(body)


def _drain(netlink: socket.socket) -> None:
    try:
        while netlink.recv(1 << 16, socket.MSG_DONTWAIT):
            pass
    except OSError:
        pass
