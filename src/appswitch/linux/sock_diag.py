"""sock_diag(7): which sockets exist, known by their SO_COOKIE."""

from __future__ import annotations

import errno
import os
import socket
import struct
from typing import NamedTuple

from appswitch.linux import netlink_frames as frames

_NETLINK_SOCK_DIAG = 4
_BY_FAMILY = 20
_MAPPED = bytes(10) + b"\xff\xff"
_TRIES = 5
_ALL = 0xFFFFFFFF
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
_QUEUE = struct.Struct("=20xI")  # the first attribute of an answer
_INET_REQUEST = struct.Struct("=BBBBI48s")


def open_socket() -> socket.socket:
    """A sock_diag socket of the net namespace we are in; it goes on telling of that one wherever it is used."""
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, _NETLINK_SOCK_DIAG)


def unix_cookies(netlink: socket.socket, states: int = _ALL) -> set[int]:
    """The cookies of all Unix sockets in these states (1 << TCP_*)."""
    request = _UNIX_REQUEST.pack(socket.AF_UNIX, 0, 0, states, 0, 0, b"\xff" * 8)
    return {_cookie(body, 8) for body in _dump(netlink, request)}


def unix_listeners(netlink: socket.socket) -> dict[int, bool]:
    """The listening Unix sockets by cookie; False for one that shutdown(2) has made refuse everybody."""
    request = _UNIX_REQUEST.pack(socket.AF_UNIX, 0, 0, LISTEN, 0, 0, b"\xff" * 8)
    return {_cookie(body, 8): not _shut(body) for body in _dump(netlink, request)}


def unix_queues(netlink: socket.socket) -> dict[int, int]:
    """How many connections wait at each listening Unix socket where any do, by cookie."""
    request = _UNIX_REQUEST.pack(socket.AF_UNIX, 0, 0, LISTEN, 0, _SHOW_QUEUE, b"\xff" * 8)
    lengths = ((body, _QUEUE.unpack_from(body)[0]) for body in _dump(netlink, request))
    return {_cookie(body, 8): length for body, length in lengths if length}


def _shut(body: bytes) -> bool:
    """Whether a unix_diag_msg reports a shutdown for reading."""
    return bool(frames.attributes(body, _UNIX_ANSWER.size).get(_DIAG_SHUTDOWN, b"\0")[0] & _RECEIVE_SHUT)


def tcp_cookies(netlink: socket.socket, states: int = _ALL) -> set[int]:
    """The cookies of all bound or connected TCP sockets, IPv4 and IPv6, in these states, that somebody has open: what
    was closed is there for a minute or longer, in TIME_WAIT above all.
    """
    return {_cookie(body, 44) for body in _tcp_sockets(netlink, states)}


def tcp_peers(netlink: socket.socket) -> dict[int, tuple[bytes, int]]:
    """Of those that do not listen, the other end's address (as IPv6) and port, by cookie."""
    return {_cookie(body, 44): _peer(body) for body in _tcp_sockets(netlink, _ALL & ~LISTEN)}


def tcp_connecting(netlink: socket.socket) -> set[int]:
    """The cookies of the sockets in SYN_SENT."""
    return tcp_cookies(netlink, _SYN_SENT)


def tcp_connecting_to(netlink: socket.socket, address: bytes) -> dict[int, int]:
    """The inodes of the sockets in SYN_SENT to this address (as IPv6), by cookie."""
    bodies = (body for body in _tcp_sockets(netlink, _SYN_SENT) if _peer(body)[0] == address)
    return {_cookie(body, 44): struct.unpack_from("=I", body, 68)[0] for body in bodies}


def tcp_open_to(netlink: socket.socket) -> dict[int, tuple[int, tuple[bytes, int]]]:
    """By inode, the cookie and the peer's address (as IPv6) and port of each connection that somebody has open."""
    bodies = _tcp_sockets(netlink, _ALL & ~LISTEN)
    return {struct.unpack_from("=I", body, 68)[0]: (_cookie(body, 44), _peer(body)) for body in bodies}


def _peer(body: bytes) -> tuple[bytes, int]:
    return _MAPPED + body[24:28] if body[0] == socket.AF_INET else body[24:40], int.from_bytes(body[6:8])


def tcp_ports_listening(netlink: socket.socket) -> set[int]:
    """The ports of the listeners that are not bound to a device."""
    return {int.from_bytes(body[4:6]) for body in _tcp_sockets(netlink, LISTEN) if not any(body[40:44])}


def tcp_ports_connected(netlink: socket.socket) -> set[int]:
    """The local ports of connections that this side has not closed, even those in a handshake or an accept queue."""
    return {int.from_bytes(body[4:6]) for body in _tcp_sockets(netlink, _UNFINISHED, unowned=True)}


def tcp_owner(local: tuple[bytes, int], peer: tuple[bytes, int]) -> int | None:
    """The user of this namespace's socket with exactly these ends (addresses as IPv6); None if there is none."""
    v4 = local[0].startswith(_MAPPED)
    ends = b"".join((address[12:] + bytes(12) if v4 else address) for address, _ in (local, peer))
    name = struct.pack("!HH", local[1], peer[1]) + ends + bytes(4) + b"\xff" * 8
    request = _INET_REQUEST.pack(socket.AF_INET if v4 else socket.AF_INET6, socket.IPPROTO_TCP, 0, 0, _ALL, name)
    with open_socket() as netlink:
        netlink.send(frames.pack(_BY_FAMILY, frames.REQUEST, request, 1))
        kind, _, body = next(frames.messages(netlink.recv(1 << 12, socket.MSG_DONTWAIT)))
    # Without a connection the kernel answers with a listener at that port; one that is closed has no inode.
    if kind != _BY_FAMILY or _peer(body) != peer or not any(body[68:72]):
        return None
    return int(struct.unpack_from("=I", body, 64)[0])


class Stored(NamedTuple):
    """A TCP socket, and its `value` in a BPF map of socket storage. `inode` is 0 if no process has it open."""

    cookie: int
    family: int
    inode: int
    is_unfinished: bool
    has_unread_data: bool
    value: bytes


def tcp_storage(netlink: socket.socket, storage: int) -> list[Stored]:
    """The sockets that have a value in the map with this descriptor. It takes root."""
    wanted = frames.attribute(_REQUEST_STORAGES | _NESTED, frames.attribute(_REQUEST_MAP, struct.pack("=I", storage)))
    found = []
    for body in _tcp_sockets(netlink, _ALL, unowned=True, attributes=wanted):
        value = body[_INET_ANSWER_SIZE:]
        for kind in _PATH_TO_VALUE:
            inside = frames.attributes(value, 0)
            value = inside.get(kind) or inside.get(kind | _NESTED, b"")
        if value:
            inode, unfinished = int.from_bytes(body[68:72], "little"), bool(1 << body[1] & _UNFINISHED)
            unread = int.from_bytes(body[56:60], "little") - (1 << body[1] == _CLOSE_WAIT)  # a FIN counts as a byte
            found.append(Stored(_cookie(body, 44), body[0], inode, unfinished, unread > 0, value))
    return found


def _tcp_sockets(netlink: socket.socket, states: int, *, unowned: bool = False, attributes: bytes = b"") -> list[bytes]:
    found = []
    for family in (socket.AF_INET, socket.AF_INET6):
        request = _INET_REQUEST.pack(family, socket.IPPROTO_TCP, 0, 0, states & ~_TIME_WAIT, bytes(40) + b"\xff" * 8)
        # struct inet_diag_msg: 4 bytes, then the socket id, whose cookie is at 4 + 40; last the inode
        found += [body for body in _dump(netlink, request + attributes) if unowned or any(body[68:72])]
    return found


def _cookie(body: bytes, at: int) -> int:
    low, high = struct.unpack_from("=II", body, at)
    return int(low | high << 32)


def _dump(netlink: socket.socket, request: bytes) -> list[bytes]:
    """The bodies of an answer. The socket may be one that other processes ask on, too, or that one died on while it
    was asking: OSError EBUSY when this answer could not be had whole.
    """
    for _ in range(_TRIES):
        number = int.from_bytes(os.urandom(4))
        _read_all(netlink)  # what is left over; a dump that somebody began goes on to its end by that
        netlink.send(frames.pack(_BY_FAMILY, frames.DUMP, request, number))
        answer = _answer(netlink, number)
        if answer is not None:
            return answer
    raise OSError(errno.EBUSY, os.strerror(errno.EBUSY))


def _answer(netlink: socket.socket, number: int) -> list[bytes] | None:
    """What answers the request of this number; None when a part is missing, or another was being answered."""
    found: list[bytes] = []
    while True:
        try:
            # What the kernel has to say is there at once: nothing is waited for that another might have read.
            data = netlink.recv(1 << 16, socket.MSG_DONTWAIT)
        except OSError:
            return None
        for kind, sequence, body in frames.messages(data):
            if sequence != number:
                continue
            if kind == frames.ERROR and frames.error_number(body) == errno.EBUSY:
                return None
            if kind in (frames.DONE, frames.ERROR):  # an error: a kernel that has none of these sockets
                return found
            found.append(body)


def _read_all(netlink: socket.socket) -> None:
    try:
        while netlink.recv(1 << 16, socket.MSG_DONTWAIT):
            pass
    except OSError:
        pass
