"""One request of a client, and its reply.

The engine gets a connection for each request, and is told to close it. So a client's later request, which the next
`Exchange` reads, can never pass unread.
"""

import json
import os
import select
import socket
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from http import HTTPStatus

import h11

from appswitch.control import wire
from appswitch.features.docker.engine import BUFFER_SIZE, DockerEngine, EngineReply, Headers
from appswitch.features.docker.settings import DockerError, Document

#: The maximum size in bytes of a request's head, and of a body that is rewritten. A larger one is refused.
_MAX_HEAD, _MAX_BODY = 1 << 20, 16 << 20
#: Seconds for which a client may go on sending after its last reply.
_LINGER = 2.0
_LENGTHS = (b"content-length", b"transfer-encoding")
_CLOSE = (b"Connection", b"close")
JSON_HEADERS = ((b"Content-Type", b"application/json"),)
_PHRASES = {status.value: status.phrase for status in HTTPStatus}


class Exchange:
    """Reads a request from a blocking socket, and answers it. The methods raise OSError and h11.ProtocolError.

    `received` has the bytes that were read from the socket together with the previous request.
    """

    def __init__(self, sock: socket.socket, received: bytes = b"") -> None:
        self._sock = sock
        self._parser = h11.Connection(h11.SERVER, _MAX_HEAD)
        if received:
            self._parser.receive_data(received)
        self._request: h11.Request
        self._has_replied = False
        #: Whether the client may send another request.
        self._is_kept_alive = False
        #: Whether the reply is complete, and has told the client where it ends.
        self._is_answered = False
        #: Whether the connection carries a stream that is not HTTP, such as a terminal's.
        self._has_switched = False

    def read_head(self) -> tuple[str, str] | None:
        """Return the method and the target, or None if the client has closed without a request."""
        if not isinstance(event := self._next_event(), h11.Request):
            return None
        self._request = event
        options = b",".join(value for name, value in event.headers if name == b"connection")
        self._is_kept_alive = event.http_version == b"1.1" and b"close" not in options.lower()
        return event.method.decode(), event.target.decode()

    @property
    def headers(self) -> Headers:
        return self._request.headers.raw_items()

    @property
    def client_pid(self) -> int:
        return wire.peer_credentials(self._sock)[0]

    def body(self) -> Iterator[bytes]:
        """Yield the body as it arrives."""
        if self._parser.they_are_waiting_for_100_continue:
            self.send_continue()
        while isinstance(event := self._next_event(), h11.Data):
            yield bytes(event.data)

    def send_continue(self) -> None:
        self._send(h11.InformationalResponse(status_code=100, headers=[]))

    def take_over(self) -> tuple[socket.socket, bytes]:
        """Return the socket for another protocol, and what has been read beyond the request."""
        self._has_replied = True
        return self._sock, self._parser.trailing_data[0]

    def read_body(self) -> Document:
        """Return the body, which is a JSON object or empty. Raises DockerError."""
        data = bytearray()
        for chunk in self.body():
            data += chunk
            if len(data) > _MAX_BODY:
                raise DockerError(f"the request is larger than {_MAX_BODY >> 20} MiB", 413)
        with suppress(ValueError, RecursionError):
            if isinstance(body := json.loads(data.strip() or b"{}"), dict | None):
                return body or {}
        raise DockerError("the request's body is not a JSON object")

    def reply(self, reply: EngineReply, document: object = None) -> None:
        """Send a reply of the engine, with `document` in place of its body."""
        body = reply.body if document is None else _encode(document)
        length = [(b"Content-Length", b"%d" % len(body))] if reply.status not in (204, 304) else []
        self._send_head(reply.status, reply.headers, length)
        if body and self._request.method != b"HEAD":
            self._send(h11.Data(body))
        self._is_answered = True

    def fail(self, error: DockerError) -> None:
        """Send an error as the engine would, unless a reply has begun."""
        if not self._has_replied:
            self.reply(EngineReply(error.status, JSON_HEADERS, b""), {"message": str(error)})

    def stream(self, headers: Headers, documents: Iterable[Document], source: socket.socket | None = None) -> None:
        """Send objects as they arrive. `source` is where they come from, and is shut down when the client leaves."""
        self.stream_bytes(headers, map(_encode, documents), source)

    def stream_bytes(self, headers: Headers, pieces: Iterable[bytes], source: socket.socket | None = None) -> None:
        """Like `stream`, for the pieces of any body."""
        later = bytearray()  # the parser is in use, so it gets the next request afterwards

        def watch(chunks: Iterator[bytes]) -> None:
            for chunk in chunks:
                later.extend(chunk)
                if len(later) > _MAX_BODY:
                    break
            if source:
                source.shutdown(socket.SHUT_RDWR)

        self._send_head(200, headers, [])
        with _reading_beside(self._sock, watch):
            for piece in pieces:
                self._send(h11.Data(piece))
            self._send(h11.EndOfMessage())
        self._follow(bytes(later))
        self._is_answered = True

    def relay(self, engine: DockerEngine, target: str, change_message: Callable[[str], str]) -> None:
        """Send the request to `target`, and copy the bytes both ways. Only an error's message is changed."""
        request = self._request
        headers = _without(request.headers.raw_items(), b"connection")
        upgrade = [each for each in headers if each[0].lower() == b"upgrade"]
        headers.append((b"Connection", b"Upgrade, close") if upgrade else _CLOSE)
        # h11 writes only HTTP/1.1, to which a client of HTTP/1.0 would get a chunked reply.
        first = _head(b"%b %b HTTP/%b" % (request.method, target.encode(), request.http_version), headers)
        first += self._parser.trailing_data[0]
        self._follow(b"")
        parser = h11.Connection(h11.CLIENT, _MAX_HEAD)
        parser.send(h11.Request(method=request.method, target=target, headers=[(b"Host", b"docker"), *upgrade]))
        parser.send(h11.EndOfMessage())

        def upload(chunks: Iterator[bytes]) -> None:
            far.sendall(first)
            for chunk in chunks:
                self._follow(chunk)
                far.sendall(chunk)
            far.shutdown(socket.SHUT_WR)

        with engine.connect() as far, _reading_beside(self._sock, upload, far):
            head = self._read_reply_head(far, parser, engine)
            if head.status_code < 400:
                self._copy_reply(head, far, parser)
                return
            body = b""
            while isinstance(event := _next_event(far, parser), h11.Data):
                body += event.data
        self.reply(EngineReply(head.status_code, head.headers.raw_items(), body), _changed_error(body, change_message))

    def following(self) -> Exchange | None:
        """Return the exchange for the connection's next request, or None if the connection must end."""
        if not (self._is_answered and self._is_kept_alive):
            return None
        while self._parser.their_state is h11.SEND_BODY:  # the reply did not need the body
            self._next_event()
        if self._parser.their_state is h11.ERROR:
            return None
        return Exchange(self._sock, self._parser.trailing_data[0])

    def _follow(self, data: bytes) -> None:
        """Give the parser what was read past it, and skip the request's body, so that it finds the next request."""
        if self._has_switched or self._parser.their_state is h11.ERROR:
            return
        if data:
            self._parser.receive_data(data)
        with suppress(h11.RemoteProtocolError):  # the engine judges the body
            while self._parser.their_state is h11.SEND_BODY and self._parser.next_event() is not h11.NEED_DATA:
                pass

    def _read_reply_head(
        self, far: socket.socket, parser: h11.Connection, engine: DockerEngine
    ) -> h11.Response | h11.InformationalResponse:
        """Return the head of the engine's final reply, and pass on its `100 Continue`. Raises DockerError."""
        while True:
            try:
                head = _next_event(far, parser)
            except (OSError, h11.RemoteProtocolError) as error:
                raise engine.silence(error) from None
            assert isinstance(head, h11.Response | h11.InformationalResponse)
            if head.status_code >= 200 or head.status_code == 101:
                return head
            self._sock.sendall(_head(_status_line(head), head.headers.raw_items()))

    def _copy_reply(
        self, head: h11.Response | h11.InformationalResponse, far: socket.socket, parser: h11.Connection
    ) -> None:
        """Pass on a reply. Its body keeps its chunks, because some clients take each for one message."""
        self._has_replied = True
        headers = head.headers.raw_items()
        is_empty = head.status_code in (204, 304) or self._request.method == b"HEAD"
        has_length = any(name in _LENGTHS for name, _ in head.headers)
        self._has_switched = head.status_code == 101 or not (is_empty or has_length)
        if not self._has_switched and self._is_kept_alive:
            headers = _without(headers, b"connection")
        self._sock.sendall(_head(_status_line(head), headers) + parser.trailing_data[0])
        if self._has_switched:
            with suppress(ConnectionResetError):  # the engine has left some input unread
                while data := far.recv(BUFFER_SIZE):
                    self._sock.sendall(data)
            return
        while not isinstance(event := parser.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                parser.receive_data(data := far.recv(BUFFER_SIZE))
                self._sock.sendall(data)
        self._is_answered = True

    def _send_head(self, status: int, headers: Headers, framing: Headers) -> None:
        self._has_replied = True
        self._follow(b"")
        all_headers = [*_without(headers, b"connection", *_LENGTHS), *framing]
        if self._parser.they_are_waiting_for_100_continue:  # such a client may or may not send its body now
            self._is_kept_alive = False
        if not self._is_kept_alive:
            all_headers.append(_CLOSE)
        self._send(h11.Response(status_code=status, headers=all_headers, reason=_PHRASES.get(status, "")))

    def _send(self, event: h11.Event) -> None:
        self._sock.sendall(self._parser.send(event) or b"")

    def _next_event(self) -> object:
        return _next_event(self._sock, self._parser)


def end_connection(sock: socket.socket) -> None:
    """End a connection so that the client can read all that it was sent, whatever it has sent itself.

    Closing a socket with unread input resets the connection. Many clients also read a reply only once they have
    written their whole request, so they get some time for that.
    """
    deadline = time.monotonic() + _LINGER
    with suppress(OSError):
        sock.shutdown(socket.SHUT_WR)
        while (left := deadline - time.monotonic()) > 0:
            sock.settimeout(left)
            if not sock.recv(BUFFER_SIZE):
                return
    with suppress(OSError):
        sock.shutdown(socket.SHUT_RD)  # on a Unix socket, nothing can arrive after this
        while sock.recv(BUFFER_SIZE):
            pass


@contextmanager
def _reading_beside(
    sock: socket.socket, consume: Callable[[Iterator[bytes]], None], sink: socket.socket | None = None
) -> Iterator[None]:
    """Let a thread consume what `sock` receives during a block. `sink` is shut down at the end, to wake a writer."""
    stop = os.eventfd(0)
    poll = select.poll()
    poll.register(sock, select.POLLIN)
    poll.register(stop, select.POLLIN)

    def chunks() -> Iterator[bytes]:
        with suppress(OSError):
            while stop not in dict(poll.poll()) and (data := sock.recv(BUFFER_SIZE)):
                yield data

    def run() -> None:
        with suppress(OSError):
            consume(chunks())

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    try:
        yield
    finally:
        os.eventfd_write(stop, 1)
        if sink:
            with suppress(OSError):
                sink.shutdown(socket.SHUT_RDWR)
        thread.join()
        os.close(stop)


def _next_event(sock: socket.socket, parser: h11.Connection) -> object:
    while (event := parser.next_event()) is h11.NEED_DATA:
        parser.receive_data(sock.recv(BUFFER_SIZE))
    return event


def _encode(document: object) -> bytes:
    """Return a line of JSON without blanks, as the engine writes it, because scripts search it as text."""
    return json.dumps(document, separators=(",", ":"), ensure_ascii=False).encode(errors="backslashreplace") + b"\n"


def _changed_error(body: bytes, change_message: Callable[[str], str]) -> Document | None:
    """Return an error of the engine with a changed message, or None if the body has another form."""
    with suppress(ValueError):
        match json.loads(body):
            case {"message": str(message)} as error:
                return dict(error, message=change_message(message))
    return None


def _without(headers: Headers, *names: bytes) -> list[tuple[bytes, bytes]]:
    return [each for each in headers if each[0].lower() not in names]


def _status_line(head: h11.Response | h11.InformationalResponse) -> bytes:
    return b"HTTP/%b %d %b" % (head.http_version, head.status_code, head.reason)


def _head(first_line: bytes, headers: Headers) -> bytes:
    return b"\r\n".join([first_line, *map(b": ".join, headers), b"", b""])
