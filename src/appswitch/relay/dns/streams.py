"""Serves DNS over TCP (RFC 7766), on streams that programs get in place of a connection to port 53.

A worker (the process that handles a program's connect) makes the stream, and hands it over: it connects to a Unix
SOCK_SEQPACKET socket in the run directory, and sends {"program": id, "server": the address that the program connected
to} with the relay's end of the stream. That stream carries DNS messages, each preceded by its length in two bytes.
"""

import json
import logging
import os
import resource
import select
import socket
import struct
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from appswitch.dns.admission import QUERIES_PER_TURN, FairQueue
from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Callback, Timer
from appswitch.linux.sockets.sockopt import SO_NETNS_COOKIE
from appswitch.model.address import pack

SOCKET_NAME = "dns.sock"
#: The limits on connections that are served, and on those that wait for that. A low limit of open files lowers them. At
#: the limit, the connections of the flooding program are closed.
MAX_CONNECTIONS = 1024
MAX_WAITING = 4096
IDLE_TIMEOUT = 30.0  # seconds without progress after which a connection is closed
MAX_PIPELINED = 32  # unanswered queries per connection
MAX_UNSENT = 65536  # bytes of unsent answers, above which no more queries are read from the client
_READ_SIZE = 16384

log = logging.getLogger("appswitch.relay")

Resolve = Callable[[bytes, int, bytes | None, Callable[[bytes | None], None]], None]
"""Takes (query, program, server, deliver). It calls `deliver` once, with None if the query is dropped."""


class DnsStreams:
    def __init__(
        self, loop: EventLoop, path: str, resolve: Resolve, has_moved: Callable[[int, bytes], bool] = lambda *_: False
    ) -> None:
        """Listen at `path`, for this user only, replacing any earlier listener. Raises OSError on failure.

        `has_moved` takes a program and a server's address, and returns whether another program answers there by now.
        """
        self.has_moved = has_moved
        self.loop, self._path, self.resolve = loop, path, resolve
        self._open: set[_Connection] = set()
        _, max_fds = resource.getrlimit(resource.RLIMIT_NOFILE)
        self._admission = FairQueue(loop, min(MAX_CONNECTIONS, max_fds // 16), min(MAX_WAITING, max_fds // 8))
        self._listener = _listen(path)
        self._inode = os.stat(path).st_ino
        self._acceptor = Acceptor(loop, self._listener.fileno(), self._on_accept)
        self._acceptor.start()

    def close(self) -> None:
        """Close all connections and the listener. Remove the socket file, unless a newer relay has replaced it."""
        self._admission.close()
        for connection in list(self._open):
            connection.close()
        self._acceptor.stop()
        self._listener.close()
        with suppress(OSError):
            if os.stat(self._path).st_ino == self._inode:
                os.unlink(self._path)

    def on_closed(self, connection: _Connection) -> None:
        self._open.discard(connection)

    def serve(self, sock: socket.socket, program: int, server: bytes | None) -> None:
        """Serve a program's connection as soon as it is its turn. Until then, its queries stay in the kernel."""

        def start(on_done: Callback) -> None:
            self._open.add(_Stream(self, sock, program, server, on_done))

        self._admission.submit(program, start, partial(_reject, sock, program))

    def _on_accept(self, fd: int, _address: object) -> None:
        sock = socket.socket(fileno=fd)
        _, uid, _ = struct.unpack("3i", sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))  # struct ucred
        if len(self._open) >= 2 * MAX_CONNECTIONS:  # at least half of them are unfinished handovers
            sock.close()
        elif uid != os.geteuid():
            log.warning("connection to %s closed: it is another user's", self._path)
            sock.close()
        elif _namespace(sock) != _namespace(self._listener):  # a program could claim to be another
            log.warning("connection to %s closed: it comes from a program, not from a worker", self._path)
            sock.close()
        else:
            sock.setblocking(False)
            self._open.add(_Handover(self, sock))


def _reject(sock: socket.socket, program: int) -> None:
    log.info("connection of %s to DNS closed: it has too many already", program)
    sock.close()


def _namespace(sock: socket.socket) -> bytes:
    """Return the ID of a socket's network namespace. An accepted Unix socket is in that of its client's."""
    return sock.getsockopt(socket.SOL_SOCKET, SO_NETNS_COOKIE, 8)


def _listen(path: str) -> socket.socket:
    """Return a listener at `path` with mode 0600. It is renamed into place, so that workers always find one."""
    temporary = f"{path}.new"
    flags = socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | flags)
    mask = os.umask(0o177)
    try:
        if os.path.exists(temporary):
            os.unlink(temporary)  # left by a relay that was killed at this point
        listener.bind(temporary)
        listener.listen(MAX_WAITING)
        os.rename(temporary, path)
    except OSError:
        listener.close()
        raise
    finally:
        os.umask(mask)
    return listener


class _Connection:
    """The base class of a watched socket that is closed when it makes no progress."""

    def __init__(self, streams: DnsStreams, sock: socket.socket) -> None:
        self.streams, self.sock = streams, sock
        self.events = select.EPOLLIN
        self.closed = False
        streams.loop.watch(sock.fileno(), self.events, self.on_events)
        self._idle_timer = Timer(streams.loop, self.close)
        self._idle_timer.start(IDLE_TIMEOUT)

    def on_events(self, events: int) -> None:
        raise NotImplementedError

    def close(self) -> None:
        if not self.closed:
            self.closed = True
            self._idle_timer.cancel()
            self.streams.loop.forget(self.sock.fileno())
            self.sock.close()
            self.streams.on_closed(self)


class _Handover(_Connection):
    """A worker's connection, on which it is about to pass a stream."""

    def on_events(self, events: int) -> None:
        try:
            data, fds, _, _ = socket.recv_fds(self.sock, 4096, 4, socket.MSG_CMSG_CLOEXEC)
        except BlockingIOError:
            return
        except OSError:
            self.close()
            return
        self.close()
        stream = _stream_socket(fds)
        sender = _parse_handover(data)
        if stream is not None and sender is not None:
            self.streams.serve(stream, *sender)
            return
        if data:
            log.error("a stream for DNS was closed, its handover is malformed: %.200r", data)
        if stream is not None:
            stream.close()


def _stream_socket(fds: list[int]) -> socket.socket | None:
    """Return the received descriptor as a socket if it is a single stream socket. Otherwise close all of them."""
    if len(fds) == 1:
        with suppress(OSError):  # it is not a socket
            sock = socket.socket(fileno=fds[0])
            if sock.type == socket.SOCK_STREAM:
                return sock
            sock.detach()
    for fd in fds:
        os.close(fd)
    return None


def _parse_handover(data: bytes) -> tuple[int, bytes | None] | None:
    """Return the program's id and the server that it connected to, or None if the message is malformed."""
    with suppress(ValueError):
        match json.loads(data):
            case {"program": int(program), "server": str(server)}:
                return program, pack(server)
            case {"program": int(program)}:
                return program, None
    return None


class _Stream(_Connection):
    """A program's DNS connection. Answers are sent as they become ready, in any order (RFC 7766, 7)."""

    def __init__(
        self, streams: DnsStreams, sock: socket.socket, program: int, server: bytes | None, on_done: Callback
    ) -> None:
        self.program, self._server = program, server
        self._on_done = on_done
        self._in, self._out = bytearray(), bytearray()
        self._unanswered = 0  # queries that have no answer yet
        self._eof = False  # the client has finished sending
        self._busy = False
        super().__init__(streams, sock)

    def close(self) -> None:
        if not self.closed:
            super().close()
            self._on_done()

    def on_events(self, events: int) -> None:
        if events & (select.EPOLLHUP | select.EPOLLERR):
            self.close()  # the client can no longer read answers
            return
        try:
            if events & select.EPOLLIN:
                # MSG_DONTWAIT instead of O_NONBLOCK, because other processes may share the open file and its flags.
                data = self.sock.recv(_READ_SIZE, socket.MSG_DONTWAIT)
                self._in += data
                self._eof = not data
                self._idle_timer.start(IDLE_TIMEOUT)
        except BlockingIOError:
            pass
        except OSError:
            self.close()
            return
        self._process()

    def _process(self) -> None:
        if self._server is not None and self._has_query() and self.streams.has_moved(self.program, self._server):
            self.close()  # the client connects again, and then reaches that program
            return
        self._busy = True  # an immediate answer is only buffered, to avoid recursion
        for _ in range(QUERIES_PER_TURN):
            if self._is_full() or not self._has_query():
                break
            end = 2 + int.from_bytes(self._in[:2], "big")
            query = bytes(self._in[2:end])
            del self._in[:end]
            self._unanswered += 1
            self.streams.resolve(query, self.program, self._server, self._on_answer)
        self._busy = False
        self._send()

    def _is_full(self) -> bool:
        return self._unanswered >= MAX_PIPELINED or len(self._out) >= MAX_UNSENT

    def _has_query(self) -> bool:
        return len(self._in) >= 2 and len(self._in) >= 2 + int.from_bytes(self._in[:2], "big")

    def _on_answer(self, answer: bytes | None) -> None:
        if self.closed:
            return
        self._unanswered -= 1
        if answer is not None:
            self._out += len(answer).to_bytes(2, "big") + answer
        if not self._busy:
            self._process()

    def _send(self) -> None:
        """Send buffered answers. Then close a finished connection, or update its epoll events."""
        try:
            if self._out:
                sent = self.sock.send(self._out, socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
                del self._out[:sent]
                self._idle_timer.start(IDLE_TIMEOUT)
        except BlockingIOError:
            pass
        except OSError:
            self.close()
            return
        has_work = self._has_query() and not self._is_full()
        if self._eof and not (self._unanswered or self._out or has_work):
            self.close()
            return
        events = 0
        if self._out or has_work:
            events |= select.EPOLLOUT  # also resumes buffered queries in the next iteration, after other clients
        if not self._eof and not self._is_full() and not self._has_query():
            events |= select.EPOLLIN
        if events != self.events:
            self.events = events
            self.streams.loop.change(self.sock.fileno(), events)
