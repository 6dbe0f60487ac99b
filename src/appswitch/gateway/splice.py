"""Moving data both ways between two TCP sockets, with their half-closes, resets and urgent bytes.

Data goes through a pipe, without a copy (splice(2)). A direction keeps a pipe only while its reader is slow. When all
pipes are kept, data is copied, and stays in its socket until it is sent: so slow readers cost no more memory here.

A pair is closed only when its data is delivered. If one socket fails, the other first gets all that had come from it.
"""

from __future__ import annotations

import _socket
import fcntl
import os
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from select import EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLOUT, EPOLLPRI
from socket import IPPROTO_TCP, SO_LINGER, SOL_SOCKET

from appswitch.gateway.linger import Linger
from appswitch.linux import tcp_queues
from appswitch.linux.event_loop import EventLoop
from appswitch.peer.tcp import END_AT_CLOSE, RESET_AT_CLOSE, has_failed, unanswered_probes
from appswitch.table.counters import Counters

#: Pipes at most, and the bytes of each.
PIPES, PIPE_SIZE = 48, 1 << 20
#: Seconds of silence until the kernel asks whether a peer still lives.
KEEPALIVE = 300
#: The same after its FIN. A peer that has closed, not just half-closed, answers with a reset after tcp_fin_timeout.
HALF_CLOSED_KEEPALIVE = 65
_READ = EPOLLIN | EPOLLPRI
_MOVE = os.SPLICE_F_MOVE | os.SPLICE_F_NONBLOCK
_PEEK, _DISCARD, _URGENT = int(socket.MSG_PEEK), int(socket.MSG_TRUNC), int(socket.MSG_OOB)
_UNWATCHED = -1

Pipe = tuple[int, int]


class Splices:
    """Pairs that share pipes. `count`: how many there are."""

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
    `linger`: the wait for the pair's last data, if this side has begun one.
    """

    __slots__ = ("all", "blocked", "ended", "events", "fd", "fresh", "held", "linger", "other", "pipe", "sock")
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
        self.linger: Linger | None = None
        self.events = _READ
        splices.loop.watch(self.fd, _READ, self._ready)

    def _ready(self, events: int) -> None:
        other = self.other
        try:
            if events & EPOLLERR and has_failed(self.sock):
                raise ConnectionResetError
            if events & EPOLLOUT and other.blocked:
                other._flush()
            if events & ~EPOLLOUT and not (self.blocked or self.ended):
                self._move(events)
        except OSError:
            self._fail()
            return
        if self.ended and other.ended:
            self._finish()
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
            elif not self._copy():  # splice(2) gives 0 at the end, and may at an urgent byte
                if has_failed(self.sock) and not tcp_queues.has_received_fin(self.sock):
                    raise ConnectionResetError  # an earlier call has swallowed the error
                self._pass_end()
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

    def _copy(self) -> bool:
        """Returns False at the end of the stream."""
        buffer = self.all.buffer
        size = self.sock.recv_into(buffer, 0, _PEEK)
        if not size:
            return False
        urgent = tcp_queues.is_at_urgent_byte(self.sock)
        try:
            sent = self.other.sock.send(buffer[:1], _URGENT) if urgent else self.other.sock.send(buffer[:size])
        except BlockingIOError:
            self.blocked = True
            return True
        self.sock.recv_into(buffer, sent, _DISCARD)
        self._passed(sent)
        return True

    def _pass_end(self) -> None:
        self.ended = True
        self.other.sock.shutdown(socket.SHUT_WR)
        # The stream is whole, so the kernel may deliver the rest even if this process dies.
        self.other.sock.setsockopt(SOL_SOCKET, SO_LINGER, END_AT_CLOSE)
        if not self.other.ended:
            self.sock.setsockopt(IPPROTO_TCP, socket.TCP_KEEPIDLE, HALF_CLOSED_KEEPALIVE)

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

    def _finish(self) -> None:
        """Both streams have ended. Unsent data keeps the pair open: the kernel soon gives up on a closed socket."""
        socks = self.sock, self.other.sock
        if not any(map(tcp_queues.unsent, socks)):
            self.close(reset=False)
            return
        self._stop_watching()
        self.linger = Linger(
            self.all.loop,
            lambda: sum(tcp_queues.unacknowledged(sock) for sock in socks if not has_failed(sock)),
            lambda: False,
            lambda _: self.close(reset=False),
        )
        self.linger.check()

    def _fail(self) -> None:
        """A call has failed, on either socket."""
        match [side for side in (self, self.other) if has_failed(side.sock)]:
            case [failed]:
                failed._wind_down()
            case _:
                self.close()

    def _wind_down(self) -> None:
        """This socket has failed. Deliver what it has received, then close the pair."""
        other, whole = self.other, tcp_queues.has_received_fin(self.sock)
        again = self.all.silent.get(other)
        if again is not None and not whole and not tcp_queues.unread(self.sock):
            self.close(keep=other)
            again()
            return

        def is_sending() -> bool:
            """As on a direct connection, whoever sends to a peer that is gone gets a reset."""
            return bool(other.held or tcp_queues.unread(other.sock))

        def done(delivered: bool) -> None:
            # A reset that only answered our keep-alive is not passed on: some systems discard unread data at one.
            self.close(reset=is_sending() or not (whole and delivered and unanswered_probes(self.sock)))

        self._stop_watching()
        self.linger = Linger(self.all.loop, partial(self._deliver, whole), lambda: not whole or is_sending(), done)
        self.linger.check()

    def _deliver(self, whole: bool) -> int:
        """Pass on as much as fits. Returns how many bytes the other peer has yet to acknowledge."""
        other, linger = self.other, self.linger
        assert linger is not None
        self.all.loop.forget(other.fd)
        try:
            self._flush()
            while not (self.blocked or self.ended):
                if not self._copy():
                    if whole:
                        self._pass_end()
                    break
        except OSError:
            return 0
        if has_failed(other.sock):
            return 0
        if self.blocked:
            self.all.loop.watch(other.fd, EPOLLOUT, lambda _: linger.check())
        return tcp_queues.unread(self.sock) + self.held + tcp_queues.unacknowledged(other.sock)

    def _stop_watching(self) -> None:
        self.all.loop.forget(self.fd)
        self.all.loop.forget(self.other.fd)

    def close(self, keep: _Side | None = None, *, reset: bool = True) -> None:
        """Close the pair now."""
        splices = self.all
        splices.count -= 1
        for side in (self, self.other):
            splices.silent.pop(side, None)
            splices.guarded.pop(side, None)
            splices.loop.forget(side.fd)
            if side.linger is not None:
                side.linger.cancel()
                side.linger = None
            if side is not keep:
                if reset:
                    side.sock.setsockopt(SOL_SOCKET, SO_LINGER, RESET_AT_CLOSE)
                side.sock.close()
            if side.pipe is not None:  # what is left in it must not reach the next pair
                os.close(side.pipe[0])
                os.close(side.pipe[1])
                splices.unmade += 1
            del side.other
