"""An HTTP server with limits, on h11's parser: a thread for each connection, one request on each."""

from __future__ import annotations

import json
import logging
import re
import select
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from http import HTTPStatus

import h11

from appswitch.control import wire

log = logging.getLogger("appswitch.api")

JSON, JSON_LINES = "application/json", "application/x-ndjson"
#: Bytes of a request's line and headers.
HEAD_LIMIT = 64 << 10
#: Seconds in which a client must send its request, and take each part of the answer.
PATIENCE = 10.0
#: Connections at a time: to one listener, and of one user or address.
CONNECTIONS, CONNECTIONS_OF_PEER = 256, 32
_END_OF_HEAD = re.compile(rb"\n\r?\n")
_ORIGIN = re.compile(r"^https?://[^/?]*", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Request:
    """`path` and `query` are still percent-encoded. `uid`: who called, on a Unix socket.

    `headers` has lower-case names. The values of a repeated header are joined by commas.
    """

    method: str
    path: str
    query: str
    headers: Mapping[str, str]
    uid: int | None = None


@dataclass(frozen=True, slots=True)
class Response:
    """A body in parts is a stream. It yields empty parts while it waits, so that it ends when its client goes."""

    body: bytes | Iterator[bytes]
    media_type: str = JSON
    status: int = HTTPStatus.OK
    headers: Mapping[str, str] = field(default_factory=dict)


class Refused(Exception):
    """The request gets this status, and one sentence."""

    def __init__(self, status: int, sentence: str) -> None:
        super().__init__(sentence)
        self.status = status

    def response(self) -> Response:
        headers = {"Allow": "GET, HEAD"} if self.status == HTTPStatus.METHOD_NOT_ALLOWED else {}
        return Response(json.dumps({"error": str(self)}).encode() + b"\n", JSON, self.status, headers)


Application = Callable[[Request], Response]


def check_reads(request: Request) -> None:
    """Refused unless the method only reads."""
    if request.method not in ("GET", "HEAD"):
        raise Refused(HTTPStatus.METHOD_NOT_ALLOWED, "nothing can be changed here: use GET")


class Server:
    """Serves each listener with its application."""

    def __init__(self, applications: Mapping[socket.socket, Application]) -> None:
        self._applications = applications
        self._open: dict[socket.socket, Counter[int | str]] = {listener: Counter() for listener in applications}
        self._lock = threading.Lock()

    def serve(self, idle: float | None = None) -> None:
        """Return when no client is there and none has come for `idle` seconds, or when a listener is shut down."""
        poll = select.poll()
        listeners = {listener.fileno(): listener for listener in self._applications}
        for listener in listeners.values():
            listener.setblocking(False)
            poll.register(listener, select.POLLIN)
        while (ready := poll.poll(None if idle is None else 1000 * idle)) or any(self._open.values()):
            for fd, events in ready:
                if events & select.POLLHUP:
                    return
                self._accept(listeners[fd])

    def _accept(self, listener: socket.socket) -> None:
        try:
            sock, address = listener.accept()
        except OSError:
            time.sleep(0.05)  # the system may be out of descriptors
            return
        peer = wire.credentials(sock)[1] if sock.family == socket.AF_UNIX else address[0]
        with self._lock:
            counts = self._open[listener]
            if counts.total() < CONNECTIONS and counts[peer] < CONNECTIONS_OF_PEER:
                with suppress(RuntimeError):  # no thread can be had
                    threading.Thread(target=self._attend, args=(listener, sock, peer), daemon=True).start()
                    counts[peer] += 1
                    return
        with sock, suppress(OSError):
            sock.setblocking(False)
            refusal = Refused(HTTPStatus.SERVICE_UNAVAILABLE, "too many connections are open at once: close some")
            _send(sock, refusal.response())

    def _attend(self, listener: socket.socket, sock: socket.socket, peer: int | str) -> None:
        try:
            with sock, suppress(OSError):  # the client has gone, or is too slow
                _exchange(sock, self._applications[listener], peer if isinstance(peer, int) else None)
        finally:
            with self._lock:
                self._open[listener] -= Counter([peer])


def _exchange(sock: socket.socket, application: Application, uid: int | None) -> None:
    head, request = _receive_head(sock), None
    try:
        request = parse(head, uid)
        response = application(request)
    except Refused as refusal:
        response = refusal.response()
    except Exception:
        log.exception("a request failed")
        response = Refused(HTTPStatus.INTERNAL_SERVER_ERROR, "this request failed: see the log").response()
    sock.settimeout(PATIENCE)
    _send(sock, response, head_only=request is not None and request.method == "HEAD")


def _receive_head(sock: socket.socket) -> bytes:
    deadline, data = time.monotonic() + PATIENCE, b""
    while len(data) <= HEAD_LIMIT and not _END_OF_HEAD.search(data):
        if (left := deadline - time.monotonic()) <= 0:
            raise TimeoutError
        sock.settimeout(left)
        if not (more := sock.recv(HEAD_LIMIT)):
            raise ConnectionResetError
        data += more
    return data


def parse(head: bytes, uid: int | None = None) -> Request:
    """The request that begins with these bytes. Refused."""
    if len(head) > HEAD_LIMIT:
        raise Refused(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE, f"a request may have {HEAD_LIMIT} bytes at most")
    if b"\nhost:" not in head.lower():  # h11 would refuse it, but scripts that write requests by hand omit it
        head = head.replace(b" HTTP/1.1", b" HTTP/1.0", 1)
    parser, request = h11.Connection(h11.SERVER), None
    parser.receive_data(head)
    with suppress(h11.ProtocolError, ValueError):
        request = parser.next_event()
    if not isinstance(request, h11.Request):
        raise Refused(HTTPStatus.BAD_REQUEST, "malformed HTTP request")
    headers: dict[str, str] = {}
    for raw_name, raw_value in request.headers:
        name, value = raw_name.decode(), raw_value.decode("latin-1")
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    path, _, query = _ORIGIN.sub("", request.target.decode()).partition("?")
    return Request(request.method.decode(), "/" + path.lstrip("/"), query, headers, uid)


def _send(sock: socket.socket, response: Response, *, head_only: bool = False) -> None:
    body = response.body
    headers = {
        "Content-Type": response.media_type,
        **({"Content-Length": len(body)} if isinstance(body, bytes) else {}),
        "Cache-Control": "no-store",
        "X-Content-Type-Options": "nosniff",
        "Connection": "close",
        **response.headers,
    }
    lines = [f"HTTP/1.1 {response.status:d} {HTTPStatus(response.status).phrase}"]
    lines += [f"{name}: {value}" for name, value in headers.items()]
    sock.sendall("\r\n".join([*lines, "", ""]).encode(), socket.MSG_NOSIGNAL)
    if head_only:
        return
    gone = select.poll()
    gone.register(sock, select.POLLHUP)
    for part in [body] if isinstance(body, bytes) else body:
        if gone.poll(0):
            return
        sock.sendall(part, socket.MSG_NOSIGNAL)
