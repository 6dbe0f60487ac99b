"""Copies between one TCP socket and its frames in a tunnel, preserving half-closes, resets and urgent bytes."""

import _socket
import socket
from collections import deque
from contextlib import suppress
from select import EPOLLERR, EPOLLET, EPOLLIN, EPOLLOUT, EPOLLPRI
from typing import NamedTuple, Protocol

from appswitch.features.forward import protocol
from appswitch.features.forward.protocol import MAX_PAYLOAD_SIZE, MIN_WINDOW, NUMBER, FrameKind, ProtocolError
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.sockets import splice, tcp_queues
from appswitch.linux.sockets.sockopt import TCP_NOTSENT_LOWAT
from appswitch.linux.sockets.splice import LINGER_TIMEOUT, Linger
from appswitch.linux.sockets.tcp import END_AT_CLOSE, has_failed, reset_on_close

_URGENT = int(socket.MSG_OOB)
#: Otherwise the kernel would hold several megabytes at each end for every slow reader.
_KERNEL_BUFFER_SIZE = 1 << 19


class StreamOwner(Protocol):
    """What a stream needs of its tunnel."""

    loop: EventLoop

    def send(self, kind: FrameKind, number: int, payload: bytes = b"") -> None: ...
    def schedule(self, number: int) -> None: ...
    def window_for(self, number: int) -> int: ...
    def forget(self, number: int) -> None: ...


class _Piece(NamedTuple):
    """Data for the socket, with its flags for send(2)."""

    data: bytearray
    flags: int


class TunnelStream:
    """One connection of a tunnel. At the far end, frames may arrive before it has its socket."""

    def __init__(self, tunnel: StreamOwner, number: int) -> None:
        self._tunnel = tunnel
        self._number = number
        self._sock: _socket.socket | None = None
        self._is_closed = False
        self._linger: Linger | None = None
        # From the socket to the tunnel:
        self._credit = MIN_WINDOW
        self._has_sent_fin = False
        self._reset_timer = 0
        # From the tunnel to the socket:
        self._window = MIN_WINDOW
        self._granted = MIN_WINDOW
        #: The data that the socket has not taken yet.
        self._queue: deque[_Piece] = deque()
        self._queued = 0
        self._has_received_fin = False
        self._has_forwarded_fin = False
        self._has_received_reset = False
        self._has_lost_data = False

    def attach(self, sock: _socket.socket | None) -> None:
        """Take ownership of the stream's socket. None means that its connect has failed."""
        if sock is None:
            self._reset()
            return
        splice.prepare(sock)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _KERNEL_BUFFER_SIZE)
        sock.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, _KERNEL_BUFFER_SIZE)
        if self._is_closed:
            sock.close()
            return
        self._sock = sock
        self._tunnel.loop.watch(sock.fileno(), EPOLLIN | EPOLLPRI | EPOLLOUT | EPOLLET, self._on_events)

    def _on_events(self, events: int) -> None:
        if events & ~EPOLLOUT:
            self._tunnel.schedule(self._number)
        if events & EPOLLERR:
            self._limit_wait_for_credit()
        self._flush()

    # from the socket to the tunnel ------------------------------------------------------------------------

    def read(self) -> bool:
        """Send the next frame, if there is one. Return whether another may follow."""
        sock = self._sock
        if sock is None or self._has_received_reset or self._linger is not None:
            return False
        if self._has_sent_fin:
            if has_failed(sock):
                self._reset()
            return False
        if not self._credit and tcp_queues.unread(sock):
            return False
        try:
            is_urgent = tcp_queues.is_at_urgent_byte(sock)
            size = 1 if is_urgent else min(self._credit, MAX_PAYLOAD_SIZE)
            data = sock.recv(size) if self._credit else sock.recv(1, socket.MSG_PEEK)
        except BlockingIOError:
            return False
        except OSError:
            data = b""
        if not data:
            self._on_end(sock)
            return True
        if self._credit:
            self._credit -= len(data)
            self._tunnel.send(FrameKind.URGENT if is_urgent else FrameKind.DATA, self._number, data)
        return True

    def _on_end(self, sock: _socket.socket) -> None:
        if tcp_queues.is_truncated(sock):
            self._reset()
            return
        self._has_sent_fin = True
        self._tunnel.send(FrameKind.FIN, self._number)
        if not self._has_forwarded_fin:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, splice.HALF_CLOSED_KEEPALIVE_IDLE)
        self._flush()

    def _limit_wait_for_credit(self) -> None:
        """Pass the socket's failure on soon, even if the other peer does not read what has preceded it."""
        self._tunnel.loop.cancel(self._reset_timer)
        self._reset_timer = self._tunnel.loop.call_later(LINGER_TIMEOUT, self._on_reset_timeout)

    def _on_reset_timeout(self) -> None:
        sock = self._sock
        if sock is None or not has_failed(sock):
            return
        if self._credit:  # it only awaits its turn
            self._limit_wait_for_credit()
        elif self._has_lost_data or not tcp_queues.has_received_fin(sock):
            self._reset()

    def _reset(self) -> None:
        if not self._is_closed:
            self._tunnel.send(FrameKind.RESET, self._number)
            self.close()

    # from the tunnel to the socket ------------------------------------------------------------------------

    def receive(self, kind: int, payload: memoryview) -> None:
        """Handle a frame. Raises ProtocolError."""
        if kind in (FrameKind.DATA, FrameKind.URGENT):
            self._on_data(payload, _URGENT if kind == FrameKind.URGENT else 0)
        elif kind == FrameKind.CREDIT:
            self._credit += protocol.number_in(payload)
            self._tunnel.schedule(self._number)
            if self._reset_timer:
                self._limit_wait_for_credit()
        elif kind == FrameKind.FIN:
            self._has_received_fin = True
            self._flush()
        elif kind == FrameKind.RESET:
            self._has_received_reset = True
            self._flush()

    def _on_data(self, data: memoryview, flags: int) -> None:
        self._granted -= len(data)
        if self._granted < 0:
            raise ProtocolError("data beyond its credit")
        if not self._queue:
            data = data[self._write(data, flags) :]
        if data:
            if flags or not self._queue or self._queue[-1].flags:
                self._queue.append(_Piece(bytearray(), flags))
            self._queue[-1].data.extend(data)
            self._queued += len(data)
        self._grant()

    def _write(self, data: memoryview | bytearray, flags: int) -> int:
        """Return how many bytes the socket has taken. One that has failed discards them all."""
        try:
            return 0 if self._sock is None else self._sock.send(data, flags)
        except BlockingIOError:
            return 0
        except OSError:
            if not self._has_lost_data:
                self._has_lost_data = True
                self._limit_wait_for_credit()
            return len(data)

    def _grant(self) -> None:
        """Give the other end more credit, once a quarter of the window has been delivered."""
        outstanding = self._granted + self._queued
        if 4 * outstanding > 3 * self._window or self._has_lost_data:
            return
        self._window = self._tunnel.window_for(self._number)
        if (credit := self._window - outstanding) > 0:
            self._granted += credit
            self._tunnel.send(FrameKind.CREDIT, self._number, NUMBER.pack(credit))

    def _flush(self) -> None:
        """Write what is queued, then any FIN, and begin to close if the stream is over."""
        if (sock := self._sock) is None:
            return
        while self._queue and (size := self._write(*self._queue[0])):
            self._queued -= size
            del self._queue[0].data[:size]
            if not self._queue[0].data:
                self._queue.popleft()
        self._grant()
        if self._has_received_fin and not (self._queue or self._has_forwarded_fin):
            self._has_forwarded_fin = True
            with suppress(OSError):  # `read` reports a socket that has failed
                sock.shutdown(socket.SHUT_WR)
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, END_AT_CLOSE)
        if self._linger is None and (self._has_received_reset or (self._has_sent_fin and self._has_forwarded_fin)):
            self._close_when_delivered(sock)

    # closing ----------------------------------------------------------------------------------------------

    def _close_when_delivered(self, sock: _socket.socket) -> None:
        """Close once the peer has all data. After a reset, a peer that does not read gets only a short time."""
        if self._has_forwarded_fin and not tcp_queues.has_unsent_data(sock):
            self.close()
            return

        def done(is_delivered: bool) -> None:
            if not is_delivered:
                reset_on_close(sock)
            self.close()

        self._linger = Linger(
            self._tunnel.loop,
            remaining=lambda: 0 if has_failed(sock) else self._queued + tcp_queues.unacknowledged(sock),
            may_expire=lambda: not self._has_received_fin or bool(tcp_queues.unread(sock)),
            done=done,
        )
        self._linger.check()

    def close(self) -> None:
        """Close the socket now. Its peer gets a reset, unless it was sent a whole stream."""
        self._is_closed = True
        self._tunnel.forget(self._number)
        self._tunnel.loop.cancel(self._reset_timer)
        self._queue.clear()
        if self._linger is not None:
            self._linger.cancel()
        if self._sock is not None:
            self._tunnel.loop.forget(self._sock.fileno())
            self._sock.close()
            self._sock = None
