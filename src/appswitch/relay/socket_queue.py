"""Lets a burst of datagrams wait at a UDP socket of the relay or the gateway, and counts those that do not fit."""

import _socket
import errno
import select

from appswitch.dns.forward import Stats
from appswitch.linux.events.event_loop import EventCallback, EventLoop
from appswitch.linux.events.timers import Callback
from appswitch.linux.sockets import buffers

#: The errors with which a send fails because the socket's or the network device's queue is full.
QUEUE_FULL = (errno.EAGAIN, errno.ENOBUFS)


def watch_socket(loop: EventLoop, stats: Stats, sock: _socket.socket, on_readable: EventCallback) -> Callback:
    """Enlarge the socket's buffers, and call `on_readable` whenever it is readable, until `loop.forget`.

    Return the function that counts new drops, for a caller that also reads the socket in another way.
    """
    buffers.enlarge(sock)
    counted = buffers.drops(sock)  # an earlier process may have had the socket

    def count_drops() -> None:
        nonlocal counted
        if sock.fileno() >= 0 and (drops := buffers.drops(sock)) != counted:
            stats.add("udp_dropped", (drops - counted) % (1 << 32))
            counted = drops

    def on_events(events: int) -> None:
        on_readable(events)
        count_drops()

    loop.watch(sock.fileno(), select.EPOLLIN, on_events)
    return count_drops


def count_send_error(stats: Stats, error: OSError, count: int = 1) -> None:
    """Count datagrams that could not be sent, if the reason is a full queue."""
    if error.errno in QUEUE_FULL:
        stats.add("udp_dropped", count)
