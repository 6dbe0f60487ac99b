"""A small HTTP server for the API and for `appswitch ui`, built on h11's parser.

Each connection gets a thread and carries one request. Request size, time and the number of connections are limited.

The server takes `MAX_CONNECTIONS` connections, and `MAX_CONNECTIONS_PER_PEER` of one user. Further ones are refused.
"""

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
#: The maximum size in bytes of the request line and headers.
MAX_HEAD_SIZE = 64 << 10
#: Seconds that a client has to send its request, and to read each chunk of the response.
CLIENT_TIMEOUT = 10.0
#: The maximum number of concurrent connections to one listener: in total, and from one user or address.
MAX_CONNECTIONS, MAX_CONNECTIONS_PER_PEER = 256, 32
_END_OF_HEAD = re.compile(rb"\n\r?\n")
_ORIGIN = re.compile(r"^https?://[^/?]*", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class HttpRequest:
    """A parsed request. `path` and `query` are still percent-encoded. `uid` is the caller's, if that is known.

    `headers` has lower-case names. The values of a repeated header are joined by commas.
    """

    method: str
    path: str
    query: str
    headers: Mapping[str, str]
    uid: int | None = None


@dataclass(frozen=True, slots=True)
class Response:
    """A response. An iterator body is streamed; it must yield empty chunks while idle, so a disconnect is noticed."""

    body: bytes | Iterator[bytes]
    media_type: str = JSON
    status: int = HTTPStatus.OK
    headers: Mapping[str, str] = field(default_factory=dict)


class HttpRefusal(Exception):
    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status

    def response(self) -> Response:
        headers = {"Allow": "GET, HEAD"} if self.status == HTTPStatus.METHOD_NOT_ALLOWED else {}
        return Response(json.dumps({"error": str(self)}).encode() + b"\n", JSON, self.status, headers)


Application = Callable[[HttpRequest], Response]


def require_read_method(request: HttpRequest) -> None:
    """Raise HttpRefusal unless the method is GET or HEAD."""
    if request.method not in ("GET", "HEAD"):
        raise HttpRefusal(HTTPStatus.METHOD_NOT_ALLOWED, "nothing can be changed here: use GET")


class HttpServer:
    """Serves each listening socket with its `Application`, a function from request to response.

    `tcp_user` returns the user of an accepted TCP connection, or None.
    """

    def __init__(
        self,
        applications: Mapping[socket.socket, Application],
        tcp_user: Callable[[socket.socket], int | None] = lambda sock: None,
    ) -> None:
        self._applications = applications
        self._tcp_user = tcp_user
        #: For each listener, the number of open connections by peer: a uid on a Unix socket, or else an IP address.
        self._open: dict[socket.socket, Counter[int | str]] = {listener: Counter() for listener in applications}
        self._lock = threading.Lock()

    def serve(self, idle_timeout: float | None = None, readers: Mapping[int, Callable[[], None]] | None = None) -> None:
        """Serve until a listener is shut down, or no client is connected and none came for `idle_timeout` seconds.

        `readers` has the functions to call when other descriptors are readable. Those do not count as clients.
        """
        readers = readers or {}
        poll = select.poll()
        listeners = {listener.fileno(): listener for listener in self._applications}
        for listener in listeners.values():
            listener.setblocking(False)
            poll.register(listener, select.POLLIN)
        for fd in readers:
            poll.register(fd, select.POLLIN)
        idle_since = time.monotonic()
        while True:
            time_left = None if idle_timeout is None else idle_since + idle_timeout - time.monotonic()
            if time_left is not None and time_left <= 0:
                if not any(self._open.values()):
                    return
                idle_since = time.monotonic()
                continue
            for fd, events in poll.poll(time_left and 1000 * time_left):
                if events & select.POLLHUP:
                    return
                if fd in readers:
                    readers[fd]()
                else:
                    self._accept(listeners[fd])
                    idle_since = time.monotonic()

    def _accept(self, listener: socket.socket) -> None:
        try:
            sock, address = listener.accept()
        except OSError:
            time.sleep(0.05)  # the system may be out of descriptors
            return
        peer = wire.peer_credentials(sock)[1] if sock.family == socket.AF_UNIX else address[0]
        with self._lock:
            counts = self._open[listener]
            if counts.total() < MAX_CONNECTIONS and counts[peer] < MAX_CONNECTIONS_PER_PEER:
                with suppress(RuntimeError):  # no thread can be started
                    threading.Thread(target=self._serve_connection, args=(listener, sock, peer), daemon=True).start()
                    counts[peer] += 1
                    return
        with sock, suppress(OSError):
            sock.setblocking(False)
            refusal = HttpRefusal(HTTPStatus.SERVICE_UNAVAILABLE, "too many connections are open at once: close some")
            _send(sock, refusal.response())

    def _serve_connection(self, listener: socket.socket, sock: socket.socket, peer: int | str) -> None:
        try:
            with sock, suppress(OSError):  # the client has disconnected or is too slow
                uid = peer if isinstance(peer, int) else self._tcp_user(sock)
                _handle_request(sock, self._applications[listener], uid)
        finally:
            with self._lock:
                self._open[listener] -= Counter([peer])


def _handle_request(sock: socket.socket, application: Application, uid: int | None) -> None:
    head, request = _receive_head(sock), None
    try:
        request = parse(head, uid)
        response = application(request)
    except HttpRefusal as refusal:
        response = refusal.response()
    except Exception:
        log.exception("a request failed")
        response = HttpRefusal(HTTPStatus.INTERNAL_SERVER_ERROR, "this request failed: see the log").response()
    sock.settimeout(CLIENT_TIMEOUT)
    _send(sock, response, head_only=request is not None and request.method == "HEAD")


def _receive_head(sock: socket.socket) -> bytes:
    """Read up to the blank line after the headers, or until the size limit is exceeded. Raises OSError on failure."""
    deadline, data = time.monotonic() + CLIENT_TIMEOUT, b""
    while len(data) <= MAX_HEAD_SIZE and not _END_OF_HEAD.search(data):
        if (remaining := deadline - time.monotonic()) <= 0:
            raise TimeoutError
        sock.settimeout(remaining)
        if not (chunk := sock.recv(MAX_HEAD_SIZE)):
            raise ConnectionResetError
        data += chunk
    return data


def parse(head: bytes, uid: int | None = None) -> HttpRequest:
    """Parse the request line and headers. Raises HttpRefusal if they are malformed or too large."""
    if len(head) > MAX_HEAD_SIZE:
        raise HttpRefusal(
            HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE, f"a request may have {MAX_HEAD_SIZE} bytes at most"
        )
    if b"\nhost:" not in head.lower():  # h11 requires Host in HTTP/1.1, but handwritten requests omit it
        head = head.replace(b" HTTP/1.1", b" HTTP/1.0", 1)
    parser, request = h11.Connection(h11.SERVER), None
    parser.receive_data(head)
    with suppress(h11.ProtocolError, ValueError):
        request = parser.next_event()
    if not isinstance(request, h11.Request):
        raise HttpRefusal(HTTPStatus.BAD_REQUEST, "malformed HTTP request")
    headers: dict[str, str] = {}
    for raw_name, raw_value in request.headers:
        name, value = raw_name.decode(), raw_value.decode("latin-1")
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    path, _, query = _ORIGIN.sub("", request.target.decode()).partition("?")
    return HttpRequest(request.method.decode(), "/" + path.lstrip("/"), query, headers, uid)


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
    hangup = select.poll()
    hangup.register(sock, select.POLLHUP)
    for chunk in [body] if isinstance(body, bytes) else body:
        if hangup.poll(0):
            return
        sock.sendall(chunk, socket.MSG_NOSIGNAL)
