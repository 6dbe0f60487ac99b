"""Preserves a listener's socket options when its worker is replaced.

The program listens on a Unix socket. Its options are also set on the TCP socket that it originally bound (`native`),
which the supervisor holds, and are read back from that by the next worker.
"""

from __future__ import annotations

import socket
from contextlib import closing
from socket import IPPROTO_IP, IPPROTO_IPV6, IPPROTO_TCP, SOL_SOCKET

from appswitch.linux import sockopt
from appswitch.linux.sockopt import SO_BUF_LOCK, SO_OOBINLINE, SO_RCVBUF, SO_RCVLOWAT, SO_REUSEADDR, SO_SNDBUF
from appswitch.linux.view import View, release, view
from appswitch.trap import receive_windows
from appswitch.trap.program import read_options
from appswitch.trap.sockets import SUPPORTED_BY_UNIX, Listener, apply_options

_INHERITED = (
    (SOL_SOCKET, socket.SO_KEEPALIVE, 4),
    (SOL_SOCKET, socket.SO_LINGER, 8),
    (SOL_SOCKET, socket.SO_RCVTIMEO, 16),
    (SOL_SOCKET, socket.SO_SNDTIMEO, 16),
)
#: The kernel does not report which options were set, so these are compared with those of a new socket.
_COMPARED = {
    *((SOL_SOCKET, name) for name in (SO_REUSEADDR, socket.SO_REUSEPORT, SO_OOBINLINE, SO_RCVLOWAT)),
    *((IPPROTO_IP, name) for name in (socket.IP_TOS, socket.IP_TTL)),
    *((IPPROTO_IPV6, name) for name in (socket.IPV6_TCLASS, socket.IPV6_UNICAST_HOPS)),
    *((IPPROTO_TCP, name) for name in (socket.TCP_NODELAY, socket.TCP_MAXSEG, socket.TCP_CORK, socket.TCP_CONGESTION)),
    *((IPPROTO_TCP, name) for name in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT)),
    *((IPPROTO_TCP, name) for name in (socket.TCP_DEFER_ACCEPT, socket.TCP_USER_TIMEOUT, socket.TCP_FASTOPEN)),
    (IPPROTO_TCP, sockopt.TCP_NOTSENT_LOWAT),
}
#: The buffer options, each with its bit in SO_BUF_LOCK.
_BUFFERS = {(SOL_SOCKET, SO_SNDBUF): 1, (SOL_SOCKET, SO_RCVBUF): 2}


def inherited(sock: View) -> list[tuple[int, int, bytes]]:
    """Return the non-default options that an accepted socket inherits from this listener (tcp(7))."""
    values = ((level, name, sock.getsockopt(level, name, size)) for level, name, size in _INHERITED)
    return [item for item in values if any(item[2])]


def save(listener: Listener, key: tuple[int, int], value: bytes) -> None:
    """Save an option that the program has set successfully after listen()."""
    if listener.native >= 0 and (key in _COMPARED or key in _BUFFERS):
        with closing(socket.socket(fileno=socket.dup(listener.native))) as native:
            apply_options(native, {key: value})


def recover(listener: Listener) -> None:
    """Restore the options of a listener that an earlier worker created."""
    if listener.native < 0:
        return
    native = view(socket.dup(listener.native))
    try:
        with socket.socket(listener.family) as new:
            defaults = read_options(new, _COMPARED)
        options = {key: value for key, value in read_options(native, _COMPARED).items() if value != defaults.get(key)}
        locks = native.getsockopt(SOL_SOCKET, SO_BUF_LOCK)
        options |= read_options(native, (key for key, bit in _BUFFERS.items() if locks & bit))
        listener.inherited = inherited(native) + [
            (*key, options.pop(key)) for key in SUPPORTED_BY_UNIX.intersection(options)
        ]
    finally:
        release(native)
    listener.options = options
    receive_windows.publish(listener.cookie, options)
