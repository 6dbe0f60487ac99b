"""One request of a client, and its reply. The connection ends with that, so no later request can pass unread."""

import json
import socket
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from http import HTTPStatus

import h11

from appswitch.features.docker.engine import BUFFER_SIZE, DockerEngine, EngineReply, Headers
from appswitch.features.docker.settings import DockerError, Document

#: The maximum size in bytes of a request's head, and of a body that is rewritten. A larger one is refused.
_MAX_HEAD, _MAX_BODY = 1 << 20, 16 << 20
_FRAMING = (b"connection", b"content-length", b"transfer-encoding")
JSON_HEADERS = ((b"Content-Type", b"application/json"),)
_PHRASES = {status.value: status.phrase for status in HTTPStatus}


class Exchange:
    """Reads a request from a blocking socket, and answers it. The methods raise OSError and h11.ProtocolError."""

    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock
        self._parser = h11.Connection(h11.SERVER, _MAX_HEAD)
        self._request: h11.Request
        self._has_replied = False

    def read_head(self) -> tuple[str, str] | None:
        """Return the method and the target, or None if the client has closed without a request."""
        if not isinstance(event := self._next_event(), h11.Request):
            return None
        self._request = event
        return event.method.decode(), event.target.decode()

    def read_body(self) -> Document:
        """Return the body, which is a JSON object or empty. Raises DockerError."""
        if self._parser.they_are_waiting_for_100_continue:
            self._send(h11.InformationalResponse(status_code=100, headers=[]))
        data = bytearray()
        while isinstance(event := self._next_event(), h11.Data):
            data += event.data
            if len(data) > _MAX_BODY:
                raise DockerError(f"the request is larger than {_MAX_BODY >> 20} MiB", 413)
        with suppress(ValueError, RecursionError):
            if isinstance(body := json.loads(data.strip() or b"{}"), dict | None):
                return body or {}
        raise DockerError("the request's body is not a JSON object")

    def reply(self, reply: EngineReply, document: object = None) -> None:
        """Send a reply of the engine, with `document` in place of its body."""
        body = reply.body if document is None else json.dumps(document).encode() + b"\n"
        length = [(b"Content-Length", b"%d" % len(body))] if reply.status not in (204, 304) else []
        self._send_head(reply.status, reply.headers, length)
        if body and self._request.method != b"HEAD":
            self._send(h11.Data(body))

    def fail(self, error: DockerError) -> None:
        """Send an error as the engine would, unless a reply has begun."""
        if not self._has_replied:
            self.reply(EngineReply(error.status, JSON_HEADERS, b""), {"message": str(error)})

    def stream(self, headers: Headers, documents: Iterable[Document], source: socket.socket) -> None:
        """Send objects as they arrive from `source`, which is shut down when the client leaves."""

        def watch() -> None:
            with suppress(OSError):
                while self._sock.recv(BUFFER_SIZE):
                    pass
            with suppress(OSError):
                source.shutdown(socket.SHUT_RDWR)

        self._send_head(200, headers, [])
        with _Beside(watch, self._sock):
            for document in documents:
                self._send(h11.Data(json.dumps(document).encode() + b"\n"))
            self._send(h11.EndOfMessage())

    def relay(self, engine: DockerEngine, target: str, change_message: Callable[[str], str]) -> None:
        """Send the request to `target`, and copy the bytes both ways. Only an error's message is changed.

        The engine closes the connection after its reply, or after the stream to which that has switched.
        """
        request = self._request
        headers = [each for each in request.headers.raw_items() if each[0].lower() != b"connection"]
        upgrade = [each for each in headers if each[0].lower() == b"upgrade"]
        headers.append((b"Connection", b"Upgrade, close" if upgrade else b"close"))
        # h11 writes only HTTP/1.1, to which a client of HTTP/1.0 would get a chunked reply.
        first_line = b"%b %b HTTP/%b" % (request.method, target.encode(), request.http_version)
        head = b"\r\n".join([first_line, *map(b": ".join, headers), b"", b""])
        parser = h11.Connection(h11.CLIENT, _MAX_HEAD)
        parser.send(h11.Request(method=request.method, target=target, headers=[(b"Host", b"docker"), *upgrade]))
        parser.send(h11.EndOfMessage())
        with engine.connect() as far:
            first = head + self._parser.trailing_data[0]
            with _Beside(lambda: _copy(first, self._sock, far), self._sock, far):
                received, error = _read_until_known(far, parser)
                if error is not None:
                    with suppress(ValueError, LookupError, TypeError, AttributeError):
                        message = change_message(json.loads(error.body)["message"])
                        return self.reply(error, {"message": message})
                self._has_replied = True
                return _copy(received, far, self._sock)

    def _send_head(self, status: int, headers: Headers, framing: Headers) -> None:
        self._has_replied = True
        kept = [each for each in headers if each[0].lower() not in _FRAMING]
        all_headers = [*kept, *framing, (b"Connection", b"close")]
        self._send(h11.Response(status_code=status, headers=all_headers, reason=_PHRASES.get(status, "")))

    def _send(self, event: h11.Event) -> None:
        self._sock.sendall(self._parser.send(event) or b"")

    def _next_event(self) -> object:
        while (event := self._parser.next_event()) is h11.NEED_DATA:
            self._parser.receive_data(self._sock.recv(BUFFER_SIZE))
        return event


class _Beside:
    """Runs a function in a thread during a block. At its end the sockets are shut down, which ends that."""

    def __init__(self, function: Callable[[], None], *sockets: socket.socket) -> None:
        self._thread = threading.Thread(target=function, daemon=True)
        self._sockets = sockets

    def __enter__(self) -> None:
        self._thread.start()

    def __exit__(self, *_: object) -> None:
        for sock in self._sockets:
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
        self._thread.join()


def _read_until_known(sock: socket.socket, parser: h11.Connection) -> tuple[bytes, EngineReply | None]:
    """Read a reply's head, and the body too if it is an error. Return the bytes, and the error if there is one."""
    received, body, head = b"", b"", None
    with suppress(h11.RemoteProtocolError):  # the client gets what the engine has sent
        while True:
            event = parser.next_event()
            if event is h11.NEED_DATA:
                data = sock.recv(BUFFER_SIZE)
                parser.receive_data(data)
                received += data
            elif isinstance(event, h11.Response) and event.status_code >= 400:
                head = event
            elif isinstance(event, h11.Data):
                body += event.data
            else:
                return received, None if head is None else EngineReply(head.status_code, head.headers.raw_items(), body)
    return received, None


def _copy(first: bytes, source: socket.socket, sink: socket.socket) -> None:
    """Send `first` and then all that `source` sends, including the end of its stream."""
    with suppress(OSError):
        sink.sendall(first)
        while data := source.recv(BUFFER_SIZE):
            sink.sendall(data)
    with suppress(OSError):
        sink.shutdown(socket.SHUT_WR)
