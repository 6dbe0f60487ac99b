"""Forwards data both ways between pairs of TCP sockets, preserving half-closes, resets and urgent bytes.

Data moves through a pipe without being copied (splice(2)). A direction holds a pipe only while its receiver is slow.
When no pipe is free, data is copied instead, and stays in its socket until it is sent, so slow receivers cost this
process no further memory.

A pair is closed only once its data is delivered. If one socket fails, the other first gets all that was read from it.

An idle pair is never closed, but gets keep-alive probes after 5 minutes.
"""

import _socket
import fcntl
import os
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from select import EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLOUT, EPOLLPRI
from socket import IPPROTO_TCP, SO_LINGER, SOL_SOCKET

from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Timer, Timers
from appswitch.linux.sockets import tcp_queues
from appswitch.linux.sockets.tcp import END_AT_CLOSE, RESET_AT_CLOSE, has_failed, unanswered_probes

#: The maximum number of pipes, and the size of each in bytes. Further connections copy their data.
MAX_PIPES, PIPE_SIZE = 48, 1 << 20
#: Idle seconds before the kernel sends keep-alive probes.
KEEPALIVE_IDLE = 300
#: The same after the peer's FIN. A peer that has fully closed answers a probe with a reset after tcp_fin_timeout.
HALF_CLOSED_KEEPALIVE_IDLE = 65
#: Seconds for which data that preceded a reset waits for a receiver that reads none of it.
LINGER_TIMEOUT = 2.0
_FIRST_INTERVAL, _MAX_INTERVAL = 0.001, 0.5  # seconds between the polls of `Linger`
_READ = EPOLLIN | EPOLLPRI
SPLICE_FLAGS = os.SPLICE_F_MOVE | os.SPLICE_F_NONBLOCK
_PEEK, _DISCARD, _URGENT = int(socket.MSG_PEEK), int(socket.MSG_TRUNC), int(socket.MSG_OOB)
_UNWATCHED = -1  # in place of epoll events, for a socket that is not registered

Pipe = tuple[int, int]


def prepare(sock: _socket.socket) -> None:
    """Set the options of a socket whose data is to be forwarded."""
    sock.setblocking(False)
    # If this process dies, peers must get a reset, so that they do not mistake a truncated stream for a whole one.
    sock.setsockopt(SOL_SOCKET, SO_LINGER, RESET_AT_CLOSE)
    sock.setsockopt(SOL_SOCKET, socket.SO_OOBINLINE, 1)
    sock.setsockopt(SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_IDLE)
    sock.setsockopt(IPPROTO_TCP, socket.TCP_NODELAY, 1)


class Splices:
    """The `count` pairs of sockets between which data is forwarded. They share a pool of pipes.

    `on_forwarded` is called with the number of bytes whenever some have been forwarded.
    """

    def __init__(
        self, loop: EventLoop, on_forwarded: Callable[[int], object] | None = None, pipes: int = MAX_PIPES
    ) -> None:
        self.loop, self.on_forwarded = loop, on_forwarded
        self.count = 0
        self.free_pipes: list[Pipe] = []
        self.pipe_allowance = pipes  # how many more may be created
        self.buffer = memoryview(bytearray(1 << 16))
        #: The client side of each pair that has carried no data yet, oldest first, with its `retry` callback.
        self.unused: dict[_Side, Callable[[], None] | None] = {}

    def join(
        self,
        client: _socket.socket,
        server: _socket.socket,
        retry: Callable[[], None] | None = None,
        *,
        is_client_prepared: bool = False,
    ) -> None:
        """Take ownership of both sockets, and start forwarding between them.

        If the server resets before any data has passed, the client's socket is left open and `retry` is called.
        `is_client_prepared` means that the client's socket has the options of `prepare` already.
        """
        if not is_client_prepared:
            prepare(client)
        prepare(server)
        client_side, server_side = _Side(self, client), _Side(self, server)
        client_side.other, server_side.other = server_side, client_side
        self.unused[client_side] = retry
        self.count += 1

    def evict(self) -> bool:
        """Reset the oldest pair that has carried no data. Return False if there is none."""
        oldest = next(iter(self.unused), None)
        if oldest is not None:
            oldest.close()
        return oldest is not None

    def take_pipe(self) -> Pipe | None:
        """Return a free pipe or a new one, or None if the limit is reached or the kernel refuses."""
        if self.free_pipes:
            return self.free_pipes.pop()
        if not self.pipe_allowance:
            return None
        try:
            pipe = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        except OSError:
            return None
        with suppress(OSError):  # above fs.pipe-max-size; the default size works too
            fcntl.fcntl(pipe[1], fcntl.F_SETPIPE_SZ, PIPE_SIZE)
        self.pipe_allowance -= 1
        return pipe

    def discard_pipe(self, pipe: Pipe) -> None:
        """Close a pipe that has data left, which must not reach the next pair."""
        os.close(pipe[0])
        os.close(pipe[1])
        self.pipe_allowance += 1


class _Side:
    """One socket of a pair, and the state of the stream that is read from it.

    `buffered` counts the bytes in `pipe`. `blocked` means that the other socket's send buffer is full, `ended` that
    this stream's FIN was forwarded, and `fresh` that the pair has carried no data yet. `linger` is the wait for the
    pair's last data, if this side has started one.
    """

    __slots__ = ("blocked", "buffered", "ended", "events", "fd", "fresh", "linger", "other", "pipe", "sock", "splices")
    other: _Side

    def __init__(self, splices: Splices, sock: _socket.socket) -> None:
        self.splices, self.sock, self.fd = splices, sock, sock.fileno()
        self.pipe: Pipe | None = None
        self.buffered, self.blocked, self.ended, self.fresh = 0, False, False, True
        self.linger: Linger | None = None
        self.events = _READ
        splices.loop.watch(self.fd, _READ, self._on_events)

    def _on_events(self, events: int) -> None:
        other = self.other
        try:
            if events & EPOLLERR and has_failed(self.sock):
                raise ConnectionResetError
            if events & EPOLLOUT and other.blocked:
                other._flush()
            if events & ~EPOLLOUT and not (self.blocked or self.ended):
                self._forward(events)
        except OSError:
            self._on_error()
            return
        if self.ended and other.ended:
            self._finish()
        elif events != EPOLLIN or self.blocked or self.ended:
            self._update_events(hung_up=bool(events & EPOLLHUP))
            other._update_events(hung_up=other.events == _UNWATCHED)

    def _forward(self, events: int) -> None:
        """Forward what this socket has received: through a pipe, or by copying if none is free or a byte is urgent."""
        pipe = None if events & EPOLLPRI else self.splices.take_pipe()
        try:
            if pipe is not None:
                try:
                    self.buffered = os.splice(self.fd, pipe[1], PIPE_SIZE, flags=SPLICE_FLAGS)
                finally:
                    if not self.buffered:
                        self.splices.free_pipes.append(pipe)
            if self.buffered:
                self.pipe = pipe
                self._count_forwarded(self.buffered)
                self._flush()
            elif not self._copy():  # splice(2) returns 0 at EOF, and may do so at an urgent byte
                if tcp_queues.is_truncated(self.sock):
                    raise ConnectionResetError
                self._forward_fin()
        except BlockingIOError:
            pass

    def _flush(self) -> None:
        """Write the pipe's contents to the other socket, and return the pipe to the pool once it is empty."""
        if self.pipe is not None:
            try:
                self.buffered -= os.splice(self.pipe[0], self.other.fd, self.buffered, flags=SPLICE_FLAGS)
            except BlockingIOError:
                pass
            if not self.buffered:
                self.splices.free_pipes.append(self.pipe)
                self.pipe = None
        self.blocked = self.pipe is not None

    def _copy(self) -> bool:
        """Forward data without a pipe, consuming only as much as was sent. Return False at the end of the stream."""
        buffer = self.splices.buffer
        if not (size := self.sock.recv_into(buffer, 0, _PEEK)):
            return False
        urgent = tcp_queues.is_at_urgent_byte(self.sock)
        try:
            sent = self.other.sock.send(buffer[:1], _URGENT) if urgent else self.other.sock.send(buffer[:size])
        except BlockingIOError:
            self.blocked = True
            return True
        self.sock.recv_into(buffer, sent, _DISCARD)
        self._count_forwarded(sent)
        return True

    def _forward_fin(self) -> None:
        self.ended = True
        self.other.sock.shutdown(socket.SHUT_WR)
        # The stream is complete, so the kernel may deliver the rest even if this process dies.
        self.other.sock.setsockopt(SOL_SOCKET, SO_LINGER, END_AT_CLOSE)
        if not self.other.ended:
            self.sock.setsockopt(IPPROTO_TCP, socket.TCP_KEEPIDLE, HALF_CLOSED_KEEPALIVE_IDLE)

    def _count_forwarded(self, size: int) -> None:
        """Count forwarded bytes. After its first bytes, a pair can no longer be evicted or retried."""
        if self.splices.on_forwarded is not None:
            self.splices.on_forwarded(size)
        if self.fresh:
            self.fresh = self.other.fresh = False
            self.splices.unused.pop(self, None)
            self.splices.unused.pop(self.other, None)

    def _update_events(self, *, hung_up: bool) -> None:
        """Update the socket's epoll events. epoll always reports a hang-up, so an idle hung-up socket is removed."""
        wanted = (0 if self.blocked or self.ended else _READ) | (EPOLLOUT if self.other.blocked else 0)
        if hung_up and not wanted:
            wanted = _UNWATCHED
            self.splices.loop.forget(self.fd)
        elif self.events == _UNWATCHED:
            self.splices.loop.watch(self.fd, wanted, self._on_events)
        elif wanted != self.events:
            self.splices.loop.change(self.fd, wanted)
        self.events = wanted

    def _finish(self) -> None:
        """Close the pair once its data is sent, because the kernel soon gives up on the data of a closed socket."""
        socks = self.sock, self.other.sock
        if not any(map(tcp_queues.has_unsent_data, socks)):
            self.close(reset=False)
            return
        self._stop_watching()
        self.linger = Linger(
            self.splices.loop,
            remaining=lambda: sum(tcp_queues.unacknowledged(sock) for sock in socks if not has_failed(sock)),
            may_expire=lambda: False,
            done=lambda _: self.close(reset=False),
        )
        self.linger.check()

    def _on_error(self) -> None:
        """Handle an error on either socket. If exactly one has failed, its data is delivered before the pair closes."""
        match [side for side in (self, self.other) if has_failed(side.sock)]:
            case [failed]:
                failed._drain_and_close()
            case _:
                self.close()

    def _drain_and_close(self) -> None:
        """Handle the failure of this socket: retry with another server, or deliver what it received and close."""
        other, received_fin = self.other, tcp_queues.has_received_fin(self.sock)
        retry = self.splices.unused.get(other)
        if retry is not None and not received_fin and not tcp_queues.unread(self.sock):
            self.close(keep=other)
            retry()
            return

        def is_sending() -> bool:
            """Return whether the other peer still sends. If so it gets a reset, as on a direct connection."""
            return bool(other.buffered or tcp_queues.unread(other.sock))

        def done(delivered: bool) -> None:
            # A reset that only answered our keep-alive is not forwarded, because some systems then discard unread data.
            self.close(reset=is_sending() or not (received_fin and delivered and unanswered_probes(self.sock)))

        self._stop_watching()
        self.linger = Linger(
            self.splices.loop, partial(self._deliver, received_fin), lambda: not received_fin or is_sending(), done
        )
        self.linger.check()

    def _deliver(self, received_fin: bool) -> int:
        """Forward as much as fits. Return the number of bytes that the other peer has yet to acknowledge."""
        other, linger = self.other, self.linger
        assert linger is not None
        self.splices.loop.forget(other.fd)
        try:
            self._flush()
            while not (self.blocked or self.ended):
                if not self._copy():
                    if received_fin:
                        self._forward_fin()
                    break
        except OSError:
            return 0
        if has_failed(other.sock):
            return 0
        if self.blocked:
            self.splices.loop.watch(other.fd, EPOLLOUT, lambda _: linger.check())
        return tcp_queues.unread(self.sock) + self.buffered + tcp_queues.unacknowledged(other.sock)

    def _stop_watching(self) -> None:
        self.splices.loop.forget(self.fd)
        self.splices.loop.forget(self.other.fd)

    def close(self, keep: _Side | None = None, *, reset: bool = True) -> None:
        """Close both sockets now, except that of `keep`."""
        splices = self.splices
        splices.count -= 1
        for side in (self, self.other):
            splices.unused.pop(side, None)
            splices.loop.forget(side.fd)
            if side.linger is not None:
                side.linger.cancel()
                side.linger = None
            if side is not keep:
                if reset:
                    side.sock.setsockopt(SOL_SOCKET, SO_LINGER, RESET_AT_CLOSE)
                side.sock.close()
            if side.pipe is not None:
                splices.discard_pipe(side.pipe)
            del side.other


class Linger:
    """Waits, before a pair is closed, until the peer has acknowledged its last data. The kernel has no event for this.

    It polls `remaining`, which returns the undelivered bytes, and calls `done` with whether all were delivered. The
    wait ends when none remain, or when their number is unchanged for `LINGER_TIMEOUT` and `may_expire` is true.
    """

    def __init__(
        self, timers: Timers, remaining: Callable[[], int], may_expire: Callable[[], bool], done: Callable[[bool], None]
    ) -> None:
        self._remaining, self._may_expire, self._done = remaining, may_expire, done
        self._timer = Timer(timers, self.check)
        self._interval, self._last_remaining, self._deadline = _FIRST_INTERVAL, 0, 0.0

    def check(self) -> None:
        """Poll once, and either finish or schedule the next poll. The first call starts the wait."""
        remaining, now = self._remaining(), time.monotonic()
        if remaining != self._last_remaining:
            self._last_remaining, self._deadline = remaining, now + LINGER_TIMEOUT
        if not remaining or (now >= self._deadline and self._may_expire()):
            self._done(not remaining)
        else:
            self._timer.start(self._interval)
            self._interval = min(2 * self._interval, _MAX_INTERVAL)

    def cancel(self) -> None:
        self._timer.cancel()
