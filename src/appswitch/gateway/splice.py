"""Moving data both ways between two TCP sockets, with their half-closes, resets and urgent bytes.

Data goes through a pipe, without a copy (splice(2)). A direction keeps a pipe only while its reader is slow. When all
pipes are kept, data is copied, and stays in its socket until it is sent: so slow readers cost no more memory here.
"""

from __future__ import annotations

import _socket
import fcntl
import os
import socket
from collections.abc import Callable
from contextlib import suppress
from select import EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLOUT, EPOLLPRI
from socket import IPPROTO_TCP, SO_LINGER, SOL_SOCKET

from appswitch.linux.event_loop import EventLoop
from appswitch.peer.tcp import END_AT_CLOSE, RESET_AT_CLOSE
from appswitch.table.counters import Counters

#: Pipes at most, and the bytes of each.
PIPES, PIPE_SIZE = 48, 1 << 20
#: Seconds of silence until the kernel asks whether a peer still lives.
KEEPALIVE = 300
_READ = EPOLLIN | EPOLLPRI
_MOVE = os.SPLICE_F_MOVE | os.SPLICE_F_NONBLOCK
_PEEK, _DISCARD, _URGENT = int(socket.MSG_PEEK), int(socket.MSG_TRUNC), int(socket.MSG_OOB)
_SIOCATMARK = 0x8905
_UNWATCHED = -1

Pipe = tuple[int, int]


class Splices:
    """All pairs of a process. `count`: how many there are."""

    def __init__(self, loop: EventLoop, counters: Counters, pipes: int = PIPES) -> None:
        self.loop, self.counters = loop, counters
        self.count = 0
        self.free: list[Pipe] = []
        self.unmade = pipes
        self.buffer = memoryview(bytearray(1 << 16))
        #: Clients' sides of the pairs through which nothing has passed yet, the oldest first; and their `again`.
        self.silent: dict[_Side, Callable[[], None] | None] = {}
        #: Clients' sides of the pairs that `cut` checks, and their `allowed`.
        self.guarded: dict[_Side, Callable[[], bool]] = {}

    def join(
        self,
        client: _socket.socket,
        server: _socket.socket,
        again: Callable[[], None] | None = None,
        allowed: Callable[[], bool] | None = None,
    ) -> None:
        """Both are ours from now on. If the server resets before anything has passed, `again` gets the client back."""
        near, far = _Side(self, client), _Side(self, server)
        near.other, far.other = far, near
        self.silent[near] = again
        if allowed is not None:
            self.guarded[near] = allowed
        self.count += 1

    def cut(self) -> None:
        """Reset the pairs that are no longer allowed."""
        for side in [side for side, allowed in self.guarded.items() if not allowed()]:
            side.close()

    def evict(self) -> bool:
        """Reset the oldest pair through which nothing has passed; False when there is none."""
        oldest = next(iter(self.silent), None)
        if oldest is not None:
            oldest.close()
        return oldest is not None

    def new_pipe(self) -> Pipe | None:
        if not self.unmade:
            return None
        try:
            pipe = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        except OSError:
            return None
        with suppress(OSError):  # beyond fs.pipe-max-size: the usual size does, too
            fcntl.fcntl(pipe[1], fcntl.F_SETPIPE_SZ, PIPE_SIZE)
        self.unmade -= 1
        return pipe


class _Side:
    """One socket, and the direction that reads from it.

    `held`: bytes in `pipe`. `blocked`: the other socket has no room. `ended`: its end was passed on.
    """

    __slots__ = ("all", "blocked", "ended", "events", "fd", "fresh", "held", "other", "pipe", "sock")
    other: _Side

    def __init__(self, splices: Splices, sock: _socket.socket) -> None:
        sock.setblocking(False)
        # Should this process die, its peers must not take a cut stream for a whole one.
        sock.setsockopt(SOL_SOCKET, SO_LINGER, RESET_AT_CLOSE)
        sock.setsockopt(SOL_SOCKET, socket.SO_OOBINLINE, 1)
        sock.setsockopt(SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        sock.setsockopt(IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE)
        sock.setsockopt(IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.all, self.sock, self.fd = splices, sock, sock.fileno()
        self.pipe: Pipe | None = None
        self.held, self.blocked, self.ended, self.fresh = 0, False, False, True
        self.events = _READ
        splices.loop.watch(self.fd, _READ, self._ready)

    def _ready(self, events: int) -> None:
        other, source = self.other, self
        try:
            if events & EPOLLOUT and other.blocked:
                source = other
                other._flush()
                source = self
            if not (self.blocked or self.ended):
                if events & ~EPOLLOUT:
                    self._move(events)
            elif events & EPOLLERR and self.sock.getsockopt(SOL_SOCKET, socket.SO_ERROR):
                raise ConnectionResetError
        except OSError:
            source._fail()
            return
        if self.ended and other.ended:
            self.sock.setsockopt(SOL_SOCKET, SO_LINGER, END_AT_CLOSE)
            other.sock.setsockopt(SOL_SOCKET, SO_LINGER, END_AT_CLOSE)
            self.close()
        elif events != EPOLLIN or self.blocked or self.ended:
            self._watch(hung_up=bool(events & EPOLLHUP))
            other._watch(hung_up=other.events == _UNWATCHED)

    def _move(self, events: int) -> None:
        free = self.all.free
        pipe = None if events & EPOLLPRI else free.pop() if free else self.all.new_pipe()
        try:
            if pipe is not None:
                try:
                    self.held = os.splice(self.fd, pipe[1], PIPE_SIZE, flags=_MOVE)
                finally:
                    if not self.held:
                        free.append(pipe)
            if self.held:
                self.pipe = pipe
                self._passed(self.held)
                self._flush()
            else:
                self._copy()  # splice(2) gives 0 at the end, and may at an urgent byte
        except BlockingIOError:
            pass

    def _flush(self) -> None:
        if self.pipe is not None:
            try:
                self.held -= os.splice(self.pipe[0], self.other.fd, self.held, flags=_MOVE)
            except BlockingIOError:
                pass
            if not self.held:
                self.all.free.append(self.pipe)
                self.pipe = None
        self.blocked = self.pipe is not None

    def _copy(self) -> None:
        buffer = self.all.buffer
        size = self.sock.recv_into(buffer, 0, _PEEK)
        if not size:
            self.ended = True
            if not self.other.ended:
                self.other.sock.shutdown(socket.SHUT_WR)
            return
        urgent = any(fcntl.ioctl(self.fd, _SIOCATMARK, bytes(4)))
        try:
            sent = self.other.sock.send(buffer[:1], _URGENT) if urgent else self.other.sock.send(buffer[:size])
        except BlockingIOError:
            self.blocked = True
            return
        self.sock.recv_into(buffer, sent, _DISCARD)
        self._passed(sent)

    def _passed(self, size: int) -> None:
        self.all.counters.add("gateway_bytes", size)
        if self.fresh:
            self.fresh = self.other.fresh = False
            self.all.silent.pop(self, None)
            self.all.silent.pop(self.other, None)

    def _watch(self, *, hung_up: bool) -> None:
        """epoll reports a hang-up whatever is asked: such a socket leaves it while nothing is wanted of it."""
        wanted = (0 if self.blocked or self.ended else _READ) | (EPOLLOUT if self.other.blocked else 0)
        if hung_up and not wanted:
            wanted = _UNWATCHED
            self.all.loop.forget(self.fd)
        elif self.events == _UNWATCHED:
            self.all.loop.watch(self.fd, wanted, self._ready)
        elif wanted != self.events:
            self.all.loop.change(self.fd, wanted)
        self.events = wanted

    def _fail(self) -> None:
        """This direction met an error, of either socket."""
        other = self.other
        again = None if self.ended else self.all.silent.get(other)
        if again is not None:
            self.close(keep=other)
            again()
            return
        with suppress(OSError):  # what the other said before its reset, such as why it takes no more
            while not other.blocked and other.sock.recv(1, _PEEK):
                other._copy()
        self.close()

    def close(self, keep: _Side | None = None) -> None:
        """Close the pair, with resets unless the sockets were told otherwise."""
        splices = self.all
        splices.count -= 1
        for side in (self, self.other):
            splices.silent.pop(side, None)
            splices.guarded.pop(side, None)
            splices.loop.forget(side.fd)
            if side is not keep:
                side.sock.close()
            if side.pipe is not None:  # what is left in it must not reach the next pair
                os.close(side.pipe[0])
                os.close(side.pipe[1])
                splices.unmade += 1
            del side.other
