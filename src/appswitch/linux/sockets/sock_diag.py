"""Lists Unix, TCP and UDP sockets with sock_diag(7). Sockets are identified by their SO_COOKIE.

The parameter `netlink` is a socket from `open_socket`, and selects the network namespace.
"""

import errno
import os
import socket
import struct
from collections.abc import Container, Iterator, Mapping
from contextlib import suppress
from functools import cache
from typing import NamedTuple

from appswitch.linux.network import netlink_frames as frames
from appswitch.linux.sockets.diag_socket import open_socket as open_socket

_SOCK_DIAG_BY_FAMILY = 20
_V4_MAPPED_PREFIX = bytes(10) + b"\xff\xff"
_MAX_ATTEMPTS = 5
_LOOPBACK_INDEX = 1
#: Sets of states are masks of 1 << TCP_*.
_ALL_STATES = 0xFFFFFFFF
LISTEN = 1 << 10
_SYN_SENT, _TIME_WAIT, _CLOSE_WAIT = 1 << 2, 1 << 6, 1 << 8
_CLOSE = 1 << 7
_ESTABLISHED, _FIN_WAIT1, _FIN_WAIT2 = 1 << 1, 1 << 4, 1 << 5
_UNFINISHED = 1 << 1 | 1 << 3 | 1 << 8  # ESTABLISHED, SYN_RECV, CLOSE_WAIT
_RECEIVE_SHUT = 1
_DIAG_SHUTDOWN = 6  # UNIX_DIAG_SHUTDOWN
_DIAG_PEER, _SHOW_PEER = 2, 0x4  # UNIX_DIAG_PEER, UDIAG_SHOW_PEER
_SHOW_QUEUE = 0x10  # UDIAG_SHOW_RQLEN
_NESTED, _REQUEST_STORAGES, _REQUEST_MAP = 0x8000, 2, 1
#: INET_DIAG_SK_BPF_STORAGES, SK_DIAG_BPF_STORAGE, SK_DIAG_BPF_STORAGE_MAP_VALUE
_PATH_TO_VALUE = (20, 1, 3)

_UNIX_REQUEST = struct.Struct("=BBHIII8s")  # unix_diag_req: family, protocol, padding, states, inode, show, cookie
_INET_REQUEST = struct.Struct("=BBBBI48s")  # inet_diag_req_v2: family, protocol, extensions, padding, states, socket ID
_ANY_COOKIE = b"\xff" * 8
#: Fields of struct unix_diag_msg. The queue's length and the backlog are in its first attribute.
_UNIX_INODE, _UNIX_COOKIE, _UNIX_QUEUE, _UNIX_BACKLOG = slice(4, 8), slice(8, 16), slice(20, 24), slice(24, 28)
#: Fields of struct inet_diag_msg, which starts with the family and the state. The inode is 0 without an owner.
_PORT, _PEER_PORT, _PEER_ADDRESS, _INTERFACE = slice(4, 6), slice(6, 8), slice(24, 40), slice(40, 44)
_ADDRESS = slice(8, 24)
_RETRANSMITS = 3
_COOKIE, _UNREAD, _UNSENT, _UID, _INODE = slice(44, 52), slice(56, 60), slice(60, 64), slice(64, 68), slice(68, 72)
_UNIX_ANSWER_SIZE, _INET_ANSWER_SIZE = 16, 72
#: INET_DIAG_INFO, the attribute with a struct tcp_info, and its field tcpi_last_ack_recv.
_DIAG_INFO = 2
_LAST_ACK_MS = slice(56, 60)
_DIAG_V6ONLY = 11  # INET_DIAG_SKV6ONLY
_DIAG_TOS = 5  # INET_DIAG_TOS
#: DSCP 43, which RFC 2474 reserves for local use. Unlike SO_MARK, any user can set it and see it.
_PRIVATE_TOS = 43 << 2


def unix_cookies(netlink: socket.socket, states: int = _ALL_STATES) -> set[int]:
    return {_number(body, _UNIX_COOKIE) for body in _unix_sockets(netlink, states)}


def unix_listeners(netlink: socket.socket) -> dict[int, bool]:
    """Map the cookie of each listening Unix socket to whether it accepts connections, which shutdown(2) stops."""
    return {_number(body, _UNIX_COOKIE): not _is_shut_down(body) for body in _unix_sockets(netlink, LISTEN)}


def unix_listener_inodes(netlink: socket.socket) -> dict[int, int]:
    """Return the inodes of the listening Unix sockets, by cookie."""
    return {_number(body, _UNIX_COOKIE): _number(body, _UNIX_INODE) for body in _unix_sockets(netlink, LISTEN)}


def unix_queues(netlink: socket.socket) -> dict[int, int]:
    """Return the length of each Unix listener's accept queue by cookie, omitting empty queues."""
    bodies = _unix_sockets(netlink, LISTEN, _SHOW_QUEUE)
    return {_number(body, _UNIX_COOKIE): length for body in bodies if (length := _number(body, _UNIX_QUEUE))}


class ListenQueue(NamedTuple):
    """The number of connections that wait at a listener, and its backlog."""

    length: int = 0
    backlog: int = 0


def unix_queue(netlink: socket.socket, inode: int, cookie: int) -> ListenQueue:
    """Return the accept queue of one Unix listener, or zeros if it is closed or shut down."""
    request = _UNIX_REQUEST.pack(socket.AF_UNIX, 0, 0, LISTEN, inode, _SHOW_QUEUE, cookie.to_bytes(8, "little"))
    body = _lookup(netlink, request)
    if not body or _is_shut_down(body):
        return ListenQueue()
    return ListenQueue(_number(body, _UNIX_QUEUE), _number(body, _UNIX_BACKLOG))


def is_unix_queue_full(netlink: socket.socket, inode: int, cookie: int) -> bool:
    """Return whether a Unix listener's accept queue is full. It is not if the listener is closed or shut down."""
    queue = unix_queue(netlink, inode, cookie)
    return queue.length > queue.backlog


class UnixPeer(NamedTuple):
    inode: int
    cookie: int


def unix_peer(netlink: socket.socket, inode: int) -> UnixPeer | None:
    """Return the peer of the Unix socket with this inode, or None if the peer was closed."""

    def describe(inode: int) -> bytes:
        request = _UNIX_REQUEST.pack(socket.AF_UNIX, 0, 0, _ALL_STATES, inode, _SHOW_PEER, _ANY_COOKIE)
        return _lookup(netlink, request) if inode else b""

    peer = int.from_bytes(frames.attributes(describe(inode), _UNIX_ANSWER_SIZE).get(_DIAG_PEER, b""), "little")
    return UnixPeer(peer, _number(body, _UNIX_COOKIE)) if (body := describe(peer)) else None


def has_unix_socket(netlink: socket.socket, inode: int, cookie: int) -> bool:
    """Return whether this Unix socket is open."""
    request = _UNIX_REQUEST.pack(socket.AF_UNIX, 0, 0, _ALL_STATES, inode, 0, cookie.to_bytes(8, "little"))
    return bool(_lookup(netlink, request))


def _is_shut_down(body: bytes) -> bool:
    return bool(frames.attributes(body, _UNIX_ANSWER_SIZE).get(_DIAG_SHUTDOWN, b"\0")[0] & _RECEIVE_SHUT)


def udp_inodes(netlink: socket.socket) -> dict[int, int]:
    """Return the inodes of the UDP sockets, by cookie."""
    bodies = _inet_sockets(netlink, socket.IPPROTO_UDP, _ALL_STATES)
    return {_number(body, _COOKIE): _number(body, _INODE) for body in bodies}


def tcp_cookies(netlink: socket.socket, states: int = _ALL_STATES, *, port: int = 0) -> set[int]:
    """Return the cookies of the bound or connected TCP sockets in these states that some process has open.

    Closed sockets are omitted, because they linger for a minute or more, mostly in TIME_WAIT. With a local `port`, most
    of those that have another are omitted too.
    """
    return {_number(body, _COOKIE) for body in _open_tcp_sockets(netlink, states, port)}


def tcp_peers(netlink: socket.socket) -> dict[int, tuple[bytes, int]]:
    """Return the peer's address (as IPv6) and port of each TCP socket that is not listening, by cookie."""
    return {_number(body, _COOKIE): _peer(body) for body in _open_tcp_sockets(netlink, _ALL_STATES & ~LISTEN)}


def tcp_ports_and_peers(netlink: socket.socket) -> dict[int, tuple[int, tuple[bytes, int]]]:
    """Return the local port and the peer of each TCP socket that is not listening, by cookie."""
    bodies = _open_tcp_sockets(netlink, _ALL_STATES & ~LISTEN)
    return {_number(body, _COOKIE): (int.from_bytes(body[_PORT]), _peer(body)) for body in bodies}


def tcp_connecting(netlink: socket.socket) -> set[int]:
    """Return the cookies of the sockets in SYN_SENT."""
    return tcp_cookies(netlink, _SYN_SENT)


def tcp_connecting_to(netlink: socket.socket, address: bytes) -> dict[int, int]:
    """Return the inodes of the sockets in SYN_SENT to this address (as IPv6), by cookie."""
    bodies = _open_tcp_sockets(netlink, _SYN_SENT)
    return {_number(body, _COOKIE): _number(body, _INODE) for body in bodies if _peer(body)[0] == address}


def tcp_connecting_to_listener(netlink: socket.socket, inode: int) -> dict[int, bytes]:
    """Return the peer's address (as IPv6) of each socket in SYN_SENT to the port of this listener, by inode."""
    ports = {body[_PORT] for body in _open_tcp_sockets(netlink, LISTEN) if _number(body, _INODE) == inode}
    bodies = _open_tcp_sockets(netlink, _SYN_SENT)
    return {_number(body, _INODE): _peer(body)[0] for body in bodies if body[_PEER_PORT] in ports}


def tcp_open_to(netlink: socket.socket) -> dict[int, tuple[int, tuple[bytes, int]]]:
    """Map the inode of each open TCP connection to its cookie and its peer's address (as IPv6) and port."""
    bodies = _open_tcp_sockets(netlink, _ALL_STATES & ~LISTEN)
    return {_number(body, _INODE): (_number(body, _COOKIE), _peer(body)) for body in bodies}


def servers(netlink: socket.socket, protocol: int) -> set[tuple[bytes, int]]:
    """Return the address (as IPv6) and port of each TCP listener, or of each UDP socket that is not connected."""
    bodies = _inet_sockets(netlink, protocol, LISTEN if protocol == socket.IPPROTO_TCP else _CLOSE)
    return {(_address(body, _ADDRESS), int.from_bytes(body[_PORT])) for body in bodies}


class ConnectedSocket(NamedTuple):
    """An open TCP socket with a peer. `silence` has the seconds since it last got an acknowledgement."""

    cookie: int
    inode: int
    peer: tuple[bytes, int]
    silence: float


def tcp_stalled(peers: Container[bytes]) -> list[ConnectedSocket]:
    """Return this namespace's open sockets to these addresses (as IPv6) whose retransmission or probe is unanswered."""
    bodies = _with_tcp_info(_ALL_STATES & ~(LISTEN | _TIME_WAIT))
    return [
        _connected(body) for body in bodies if body[_RETRANSMITS] and any(body[_UNSENT]) and _peer(body)[0] in peers
    ]


def tcp_connected() -> list[ConnectedSocket]:
    """Return this namespace's open sockets whose peer has not finished sending."""
    return [_connected(body) for body in _with_tcp_info(_ESTABLISHED | _FIN_WAIT1 | _FIN_WAIT2)]


def _with_tcp_info(states: int) -> list[bytes]:
    with open_socket() as netlink:
        bodies = _inet_sockets(netlink, socket.IPPROTO_TCP, states, extensions=1 << _DIAG_INFO - 1)
    return [body for body in bodies if any(body[_INODE])]


def _connected(body: bytes) -> ConnectedSocket:
    info = frames.attributes(body, _INET_ANSWER_SIZE).get(_DIAG_INFO, b"")
    silence = _number(info, _LAST_ACK_MS) / 1000
    return ConnectedSocket(_number(body, _COOKIE), _number(body, _INODE), _peer(body), silence)


def _peer(body: bytes) -> tuple[bytes, int]:
    return _address(body, _PEER_ADDRESS), int.from_bytes(body[_PEER_PORT])


def _address(body: bytes, field: slice) -> bytes:
    return _V4_MAPPED_PREFIX + body[field][:4] if body[0] == socket.AF_INET else body[field]


class PortUser(NamedTuple):
    """A TCP socket's local address (as IPv6), and whether it is a connection rather than listening or only bound."""

    address: bytes
    is_connection: bool
    is_only_bound: bool
    #: Whether it is an IPv6 socket that also takes IPv4. The kernel does not tell this of a connection.
    is_dual: bool
    inode: int


@cache
def lists_bound_sockets() -> bool:
    """Return whether the kernel lists the TCP sockets that are only bound, as it does since Linux 6.8."""
    with socket.socket() as sock, open_socket() as netlink:
        sock.bind(("0.0.0.0", 0))
        return any(user.is_only_bound for user in tcp_port_users(netlink, sock.getsockname()[1]))


def tcp_port_users(netlink: socket.socket, port: int) -> list[PortUser]:
    """Return the TCP sockets with this local port, also in TIME_WAIT. Those that are only bound need Linux 6.8."""
    return [
        PortUser(
            address=_address(body, _ADDRESS),
            is_connection=not 1 << body[1] & (LISTEN | _CLOSE),
            is_only_bound=1 << body[1] == _CLOSE,
            is_dual=frames.attributes(body, _INET_ANSWER_SIZE).get(_DIAG_V6ONLY) == b"\0",
            inode=_number(body, _INODE),
        )
        for body in _inet_sockets(netlink, socket.IPPROTO_TCP, _ALL_STATES, port=port)
        if int.from_bytes(body[_PORT]) == port
    ]


def tcp_ports_listening(netlink: socket.socket) -> set[int]:
    """Return the ports of the TCP listeners that are not bound to a device."""
    return {int.from_bytes(body[_PORT]) for body in _open_tcp_sockets(netlink, LISTEN) if not any(body[_INTERFACE])}


def tcp_ports_connected(netlink: socket.socket) -> set[int]:
    """Return the local ports of connections that this side has not closed, even in a handshake or an accept queue."""
    return {int.from_bytes(body[_PORT]) for body in _inet_sockets(netlink, socket.IPPROTO_TCP, _UNFINISHED)}


def tcp_owner(
    local: tuple[bytes, int],
    peer: tuple[bytes, int],
    netlink: socket.socket | None = None,
    closed: Mapping[int, int] | None = None,
) -> int | None:
    """Return the uid of the socket with exactly these endpoints (addresses as IPv6), or None if that is unknown.

    `closed` has earlier results of `closing_tcp_owners`.
    """
    body = _receiver(local, peer, netlink=netlink)
    if not body or _peer(body) != peer:  # without such a connection, the kernel returns a listener on that port
        return None
    return _number(body, _UID) if _shows_uid(body) else (closed or {}).get(_number(body, _COOKIE))


def tcp_inode(local: tuple[bytes, int], peer: tuple[bytes, int], netlink: socket.socket) -> int:
    """Return the inode of the socket with exactly these endpoints, or 0 if no process has it open."""
    body = _receiver(local, peer, netlink=netlink)
    return _number(body, _INODE) if body and _peer(body) == peer else 0


def has_only_fin_left(local: tuple[bytes, int], peer: tuple[bytes, int], netlink: socket.socket) -> bool:
    """Return whether the socket with these endpoints has ended its stream, and all but its FIN is acknowledged."""
    body = _receiver(local, peer, netlink=netlink)
    return bool(body) and 1 << body[1] == _FIN_WAIT1 and _number(body, _UNSENT) == 1


def closing_tcp_owners(netlink: socket.socket) -> list[tuple[int, int]]:
    """Return the cookie and the uid of each socket whose FIN is not acknowledged yet, if the uid is known."""
    bodies = _inet_sockets(netlink, socket.IPPROTO_TCP, _FIN_WAIT1)
    return [(_number(body, _COOKIE), _number(body, _UID)) for body in bodies if _shows_uid(body)]


def _shows_uid(body: bytes) -> bool:
    """Return whether the uid in an inet_diag_msg is true.

    A closed socket has no inode. Since Linux 6.17 it keeps its uid until its FIN is acknowledged, and earlier shows 0.
    """
    return any(body[_INODE]) or (1 << body[1] == _FIN_WAIT1 and (any(body[_UID]) or keeps_uid_after_close()))


@cache
def keeps_uid_after_close() -> bool:
    numbers = os.uname().release.replace("-", ".").split(".")[:2]
    return [int(number) if number.isdecimal() else 0 for number in numbers] >= [6, 17]


def mark_as_private(listener: socket.socket) -> None:
    """Mark a listener of the machine's loopback, so that no switch leads a program's host port to it."""
    listener.setsockopt(socket.IPPROTO_IP, socket.IP_TOS, _PRIVATE_TOS)


class ListeningSocket(NamedTuple):
    cookie: int
    inode: int
    uid: int
    is_private: bool  # see `mark_as_private`


def loopback_listener(address: bytes, port: int) -> ListeningSocket | None:
    """Return the listener of this namespace that would get a connection to a loopback address (as IPv6), or None."""
    body = _receiver((address, port), (address, 0), _LOOPBACK_INDEX)  # no connection has a peer with port 0
    if not body:
        return None
    is_private = frames.attributes(body, _INET_ANSWER_SIZE).get(_DIAG_TOS) == bytes([_PRIVATE_TOS])
    return ListeningSocket(_number(body, _COOKIE), _number(body, _INODE), _number(body, _UID), is_private)


def _receiver(
    local: tuple[bytes, int], peer: tuple[bytes, int], interface: int = 0, netlink: socket.socket | None = None
) -> bytes:
    """Return the inet_diag_msg of the TCP socket that would receive a segment from `peer` at `local`, or b""."""
    family = socket.AF_INET if local[0].startswith(_V4_MAPPED_PREFIX) else socket.AF_INET6
    addresses = (address[12:] if family == socket.AF_INET else address for address, _ in (local, peer))
    socket_id = struct.pack("!HH16s16s4s8s", local[1], peer[1], *addresses, struct.pack("=I", interface), _ANY_COOKIE)
    request = _INET_REQUEST.pack(family, socket.IPPROTO_TCP, 1 << (_DIAG_TOS - 1), 0, _ALL_STATES, socket_id)
    if netlink is not None:
        return _lookup(netlink, request)
    with open_socket() as own:
        return _lookup(own, request)


class SocketWithStorage(NamedTuple):
    """A TCP socket, and its `value` in a BPF map of socket storage. `inode` is 0 if no process has it open."""

    cookie: int
    family: int
    inode: int
    state: int
    receive_queue: int
    send_queue: int
    uid: int
    value: bytes

    @property
    def is_unfinished(self) -> bool:
        return bool(1 << self.state & _UNFINISHED)

    @property
    def has_unread_data(self) -> bool:
        return self.receive_queue > (1 << self.state == _CLOSE_WAIT)  # a FIN counts as a byte


def tcp_storage(netlink: socket.socket, storage: int) -> Iterator[SocketWithStorage]:
    """Yield the sockets that have a value in the BPF map with the descriptor `storage`. This needs root."""
    map_request = frames.attribute(_REQUEST_MAP, struct.pack("=I", storage))
    storage_request = frames.attribute(_REQUEST_STORAGES | _NESTED, map_request)
    for body in _inet_sockets(netlink, socket.IPPROTO_TCP, _ALL_STATES & ~_TIME_WAIT, storage_request):
        value = body[_INET_ANSWER_SIZE:]
        for kind in _PATH_TO_VALUE:
            inside = frames.attributes(value, 0)
            value = inside.get(kind) or inside.get(kind | _NESTED, b"")
        if value:
            cookie, inode, unread, unsent, uid = (_number(body, at) for at in (_COOKIE, _INODE, _UNREAD, _UNSENT, _UID))
            yield SocketWithStorage(cookie, body[0], inode, body[1], unread, unsent, uid, value)


def _unix_sockets(netlink: socket.socket, states: int, show: int = 0) -> list[bytes]:
    return _dump(netlink, _UNIX_REQUEST.pack(socket.AF_UNIX, 0, 0, states, 0, show, _ANY_COOKIE))


def _open_tcp_sockets(netlink: socket.socket, states: int, port: int = 0) -> list[bytes]:
    """Return an inet_diag_msg for each TCP socket in these states that some process has open."""
    bodies = _inet_sockets(netlink, socket.IPPROTO_TCP, states & ~_TIME_WAIT, port=port)
    return [body for body in bodies if any(body[_INODE])]


def _inet_sockets(
    netlink: socket.socket, protocol: int, states: int, attributes: bytes = b"", *, port: int = 0, extensions: int = 0
) -> list[bytes]:
    """List the sockets of both families. With a local `port`, the kernel omits most of those that have another."""
    bodies = []
    for family in (socket.AF_INET, socket.AF_INET6):
        request = _INET_REQUEST.pack(
            family, protocol, extensions, 0, states, port.to_bytes(2, "big") + bytes(38) + _ANY_COOKIE
        )
        bodies += _dump(netlink, request + attributes)
    return bodies


def _number(body: bytes, field: slice) -> int:
    """Return a field that is in host byte order, which is little-endian on all supported machines."""
    return int.from_bytes(body[field], "little")


def _lookup(netlink: socket.socket, request: bytes) -> bytes:
    """Request one socket, and return the body of its message, or b"" if it does not exist. No dump may be pending."""
    netlink.send(frames.pack(_SOCK_DIAG_BY_FAMILY, frames.REQUEST, request, 1), socket.MSG_DONTWAIT)
    kind, _, body = next(frames.messages(netlink.recv(1 << 12, socket.MSG_DONTWAIT)))
    return body if kind == _SOCK_DIAG_BY_FAMILY else b""


def _dump(netlink: socket.socket, request: bytes) -> list[bytes]:
    """Request a dump, and return the bodies of its messages. Raises OSError (EBUSY) if no attempt was complete.

    Other processes may share the socket, or may have died in the middle of a dump on it.
    """
    for _ in range(_MAX_ATTEMPTS):
        request_id = int.from_bytes(os.urandom(4))
        with suppress(OSError):  # discard leftovers, which also completes another process's dump
            while netlink.recv(1 << 16, socket.MSG_DONTWAIT):
                pass
        netlink.send(frames.pack(_SOCK_DIAG_BY_FAMILY, frames.DUMP, request, request_id), socket.MSG_DONTWAIT)
        if (answer := _read_reply(netlink, request_id)) is not None:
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
