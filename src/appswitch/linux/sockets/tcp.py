"""Non-blocking helpers for TCP sockets: connect, send a header, query the state, and reset."""

import _socket
import errno
import fcntl
import os
import socket
import struct
import termios
from contextlib import suppress
from socket import AF_INET6, IPPROTO_TCP, SOL_SOCKET

from appswitch.linux import libc
from appswitch.linux.sockets.sockopt import IP_LOCAL_PORT_RANGE, TCP_CLOSE, TCP_ESTABLISHED, TCP_SYN_SENT

#: The SO_LINGER values that make close() send a reset, or a normal FIN.
RESET_AT_CLOSE, END_AT_CLOSE = struct.pack("ii", 1, 0), bytes(8)
_INET, _STREAM = int(socket.AF_INET), int(socket.SOCK_STREAM)  # the socket's real family does not matter here
_PROBES_OFFSET, _TOTAL_RETRANS_OFFSET = 3, 100  # tcpi_probes and tcpi_total_retrans of struct tcp_info
_LAST_DATA_RECV_OFFSET = 52
_DATA_SEGS_OUT_OFFSET = 156
_U32 = struct.Struct("=I")
_MSG_FASTOPEN = 0x20000000
_WITH_SYN = int(_MSG_FASTOPEN | socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
_NO_WAIT = int(socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
_UNSPEC = bytes(16)
_ALL_PORTS = _U32.pack(0xFFFF << 16)  # the upper and the lower bound
_LOOPBACK = {_INET: "127.0.0.1", AF_INET6: "::ffff:127.0.0.1"}


def state_of(sock: _socket.socket) -> int:
    """Return the socket's TCP state (linux/tcp_states.h)."""
    return sock.getsockopt(IPPROTO_TCP, socket.TCP_INFO, 1)[0]


def is_connecting(sock: _socket.socket) -> bool:
    return state_of(sock) == TCP_SYN_SENT


def is_established(sock: _socket.socket) -> bool:
    """Return whether the connection is established, and neither side has sent a FIN or a reset."""
    return state_of(sock) == TCP_ESTABLISHED


def has_failed(sock: _socket.socket) -> bool:
    return state_of(sock) == TCP_CLOSE


def has_unread_data(sock: _socket.socket) -> bool:
    return any(fcntl.ioctl(sock, termios.FIONREAD, bytes(4)))


def is_reset_and_empty(sock: _socket.socket) -> bool:
    """Return whether a connection has been reset, and has left nothing for a server to read."""
    return has_failed(sock) and not has_unread_data(sock)


def is_connected(sock: _socket.socket) -> bool:
    """Return False while the connect is in progress. Raises the socket's error if it has failed."""
    state = state_of(sock)
    if state == TCP_CLOSE:
        raise OSError(sock.getsockopt(SOL_SOCKET, socket.SO_ERROR) or errno.ECONNREFUSED, "connect")
    return state != TCP_SYN_SENT


def search_all_ports(sock: _socket.socket) -> None:
    """Let a connect take its source port from the whole of ip_local_port_range, unless the socket has its own range.

    All programs of a host share those ports. By default the kernel first tries all of one parity, and once half of the
    range is taken, that holds each connect for milliseconds. Since Linux 6.8, a socket with a range is spared that.
    """
    with suppress(OSError):  # before Linux 6.3
        if not sock.getsockopt(socket.IPPROTO_IP, IP_LOCAL_PORT_RANGE):
            sock.setsockopt(socket.IPPROTO_IP, IP_LOCAL_PORT_RANGE, _ALL_PORTS)


def connect(sock: _socket.socket, peer: tuple[str, int]) -> None:
    """Start connecting a non-blocking socket. Raises OSError if that fails immediately."""
    if (code := sock.connect_ex(address_for(sock, peer))) not in (0, errno.EINPROGRESS):
        raise OSError(code, "connect")


def fast_open(sock: _socket.socket, peer: tuple[str, int], header: bytes) -> bytes:
    """Start connecting with the header in the SYN (RFC 7413). Return the part that did not fit."""
    return header[sock.sendto(header, _WITH_SYN, address_for(sock, peer)) :]


def address_for(sock: _socket.socket, peer: tuple[str, int]) -> tuple[str, int]:
    """Return the address in the form that the socket's family needs."""
    host, port = peer
    return (f"::ffff:{host}", port) if sock.family == AF_INET6 and ":" not in host else peer


def send_header(sock: _socket.socket, header: bytes) -> None:
    """Send the header. Raises BlockingIOError while still connecting, and the socket's error if that has failed."""
    if sock.send(header, _NO_WAIT) < len(header):
        raise OSError(errno.ENOBUFS, "no room for the header")


def disconnect(sock: _socket.socket) -> None:
    """Abort a pending or failed connect (with AF_UNSPEC), so that the socket can be connected again."""
    with suppress(OSError):  # the next call on the socket reports the problem
        libc.call("connect", sock.fileno(), _UNSPEC, len(_UNSPEC))
    sock.getsockopt(SOL_SOCKET, socket.SO_ERROR)  # clears the error


def retransmissions(sock: _socket.socket) -> int:
    info: bytes = sock.getsockopt(IPPROTO_TCP, socket.TCP_INFO, _TOTAL_RETRANS_OFFSET + 4)
    return int(_U32.unpack_from(info, _TOTAL_RETRANS_OFFSET)[0]) if len(info) >= _TOTAL_RETRANS_OFFSET + 4 else 0


def data_segments_sent(sock: _socket.socket) -> int:
    """Return the number of segments with data that the socket has sent, not counting retransmissions."""
    info: bytes = sock.getsockopt(IPPROTO_TCP, socket.TCP_INFO, _DATA_SEGS_OUT_OFFSET + 4)
    return int(_U32.unpack_from(info, _DATA_SEGS_OUT_OFFSET)[0] - _U32.unpack_from(info, _TOTAL_RETRANS_OFFSET)[0])


def idle_seconds(sock: _socket.socket) -> float:
    """Return the time since data has last arrived, or else since the connection was established."""
    info: bytes = sock.getsockopt(IPPROTO_TCP, socket.TCP_INFO, _LAST_DATA_RECV_OFFSET + 4)
    return int(_U32.unpack_from(info, _LAST_DATA_RECV_OFFSET)[0]) / 1000


def unanswered_probes(sock: _socket.socket) -> int:
    """Return the number of unanswered keep-alive and window probes. A reset does not count as an answer."""
    return sock.getsockopt(IPPROTO_TCP, socket.TCP_INFO, _PROBES_OFFSET + 1)[_PROBES_OFFSET]


def socket_of(fd: int) -> _socket.socket:
    """Return a socket object that owns the descriptor of a connection accepted from another host."""
    return _socket.socket(_INET, _STREAM, 0, fd)


def reset_on_close(sock: _socket.socket) -> None:
    """Make closing send a reset, as the kernel does for a queued connection that is never accepted."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_AT_CLOSE)


def reset(sock: _socket.socket) -> None:
    reset_on_close(sock)
    sock.close()


def loopback_pair(client_family: int = _INET, server_family: int = _INET) -> tuple[socket.socket, socket.socket]:
    """Return two TCP sockets connected over loopback, where connect() completes the handshake. Raises OSError.

    A program that expects a socket of AF_INET6 must get one, because any other rejects the options of IPv6. The packets
    are IPv4 in either case, because the host's loopback may have no IPv6 address.
    """
    with ipv4_capable_socket(server_family) as acceptor, ipv4_capable_socket(client_family) as ours:
        acceptor.setsockopt(SOL_SOCKET, socket.SO_REUSEADDR, 1)
        acceptor.bind((_LOOPBACK[server_family], 0))
        acceptor.listen()
        ours.connect_ex((_LOOPBACK[client_family], acceptor.getsockname()[1]))
        theirs, peer = acceptor.accept()
        with theirs:
            if peer[:2] != (_LOOPBACK[server_family], ours.getsockname()[1]):
                raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
            return ours.dup(), theirs.dup()


def ipv4_capable_socket(family: int) -> socket.socket:
    """Return a non-blocking TCP socket that can use IPv4, whatever the host's net.ipv6.bindv6only."""
    sock = socket.socket(family, _STREAM | socket.SOCK_NONBLOCK)
    if family == AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    return sock
