"""Has the supervisor hold copies of UDP sockets, so that their ports stay open while the relay or gateway restarts.

Datagrams then wait for the next process, and their senders get no ICMP error, which would make many of them stop.
Keeping a socket costs messages to two processes, so it is done only for those that have received a stream.
"""

import _socket
import errno
import os
import resource
import select
import socket
from contextlib import suppress
from socket import SO_REUSEADDR, SOL_SOCKET

from appswitch.control.channel import codec, messages
from appswitch.control.channel.codec import Message
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Timer
from appswitch.util.limits.bounded_dict import BoundedDict

#: All keys begin with this. The gateway stores other sockets under other keys.
PREFIX = "udp/"
#: A socket is worth keeping once it has received this many datagrams.
STREAM_LENGTH = 4
#: The limit on kept sockets. They may also take no more than an eighth of the supervisor's descriptors. The others are
#: opened again after a restart, and may get another port.
MAX_KEPT = 4096
_RETRY_INTERVAL = 0.05


class KeptSockets:
    """The kept sockets of one process, by key. `control` is its channel to the supervisor. Nothing here blocks."""

    def __init__(self, loop: EventLoop, control: socket.socket) -> None:
        self._control = control
        self._limit = min(MAX_KEPT, resource.getrlimit(resource.RLIMIT_NOFILE)[1] // 8)
        self._kept: set[str] = set()
        self._inherited: dict[str, list[int]] = {}
        self._to_forget: dict[str, None] = {}
        self._retry = Timer(loop, self._flush)
        #: The network namespaces, families and ports of the latest closed sockets, whose copies may still be open.
        self._closing = BoundedDict[tuple[int, int, int], None](self._limit)

    @property
    def has_inherited(self) -> bool:
        return bool(self._inherited)

    def inherit(self, key: str, fds: list[int]) -> None:
        """Take ownership of descriptors that the previous process kept, until `take` or `close_unclaimed`."""
        self._inherited[key] = fds
        self._kept.add(key)

    def is_inherited(self, key: str) -> bool:
        return key in self._inherited

    def take(self, key: str) -> list[int]:
        """Return the previous process's descriptors with this key, if any. They stay kept."""
        return self._inherited.pop(key, [])

    def close_unclaimed(self) -> None:
        for key in list(self._inherited):
            self.forget(key)

    def keep(self, key: str, *fds: int) -> bool:
        """Have the supervisor hold copies, unless it does. Return False if it is busy, or there are too many."""
        if key in self._kept:
            return True
        if len(self._kept) >= self._limit or not self._send(messages.Keep(key, list(fds))):
            return False
        self._kept.add(key)
        self._to_forget.pop(key, None)  # the supervisor replaces the old copies
        return True

    def forget(self, key: str) -> None:
        """Have the supervisor close its copies, if it has any."""
        if key in self._kept:
            self._kept.remove(key)
            for fd in self.take(key):
                os.close(fd)
            self._to_forget[key] = None
            self._flush()

    def close(self, key: str, sock: _socket.socket, namespace_id: int = 0) -> None:
        """Close a socket and its copies. `namespace_id` names its container's network namespace, if it is in one."""
        if key in self._kept and namespace_id:
            sock.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1)
            self._closing[namespace_id, sock.family, sock.getsockname()[1]] = None
        sock.close()
        self.forget(key)

    def bind(self, sock: _socket.socket, port: int, namespace_id: int, host: str = "") -> None:
        """Bind to a port, even if a copy of a socket that `close` has closed still has it. Raises OSError."""
        try:
            sock.bind((host, port))
        except OSError as error:
            if error.errno != errno.EADDRINUSE or (namespace_id, sock.family, port) not in self._closing:
                raise
            sock.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1)  # of two such sockets, the newer one receives
            try:
                sock.bind((host, port))
            finally:
                sock.setsockopt(SOL_SOCKET, SO_REUSEADDR, 0)
        self._closing.pop((namespace_id, sock.family, port), None)

    def _flush(self) -> None:
        while self._to_forget:
            if not self._send(messages.Forget(key := next(iter(self._to_forget)))):
                self._retry.start(_RETRY_INTERVAL)
                return
            del self._to_forget[key]

    def _send(self, message: Message) -> bool:
        """Send a message if the channel is writable, which leaves most of its buffer to more urgent messages."""
        poll = select.poll()
        poll.register(self._control, select.POLLOUT)
        with suppress(OSError):
            if poll.poll(0):
                codec.send(self._control, message)
                return True
        return False
