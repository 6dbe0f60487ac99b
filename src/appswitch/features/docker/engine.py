"""A blocking client of Docker's API on a Unix socket. Each request has a connection of its own."""

import json
import socket
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

import h11

from appswitch.features.docker import filters
from appswitch.features.docker.endpoints import ApiCall
from appswitch.features.docker.names import CONTAINERS, VOLUMES
from appswitch.features.docker.settings import DockerError, Document

BUFFER_SIZE = 1 << 16
Headers = Sequence[tuple[bytes, bytes]]


class EngineReply(NamedTuple):
    """A complete reply of the engine."""

    status: int
    headers: Headers
    body: bytes

    @property
    def is_ok(self) -> bool:
        return self.status < 300

    def json(self) -> Any:
        """Return the parsed body. Raises DockerError with the engine's message if the request has failed."""
        try:
            document = json.loads(self.body or b"null")
        except ValueError:
            raise DockerError(self.body[:500].decode(errors="replace").strip(), max(self.status, 400)) from None
        if not self.is_ok:
            raise DockerError(str((document or {}).get("message", f"status {self.status}")), self.status)
        return document

    def raise_if_failed(self) -> None:
        """Raise DockerError with the engine's message if the request has failed, or if the body is not JSON."""
        self.json()


class ReplyStream:
    """The reply to one request, which is read piece by piece."""

    def __init__(self, sock: socket.socket, parser: h11.Connection) -> None:
        self.sock = sock
        self._parser = parser
        while not isinstance(head := self._next_event(), h11.Response):
            pass
        self.status = head.status_code
        self.headers: Headers = head.headers.raw_items()

    def chunks(self) -> Iterator[bytes]:
        while isinstance(event := self._next_event(), h11.Data):
            yield bytes(event.data)

    def whole(self) -> EngineReply:
        return EngineReply(self.status, self.headers, b"".join(self.chunks()))

    def documents(self) -> Iterator[Document]:
        """Yield the objects of a body that has one on each line."""
        rest = b""
        for chunk in self.chunks():
            *lines, rest = (rest + chunk).split(b"\n")
            yield from (json.loads(line) for line in lines if line.strip())

    def _next_event(self) -> object:
        while (event := self._parser.next_event()) is h11.NEED_DATA:
            self._parser.receive_data(self.sock.recv(BUFFER_SIZE))
        return event


class DockerEngine:
    """The engine at the socket `path`. The methods raise DockerError, also after `timeout` seconds of silence."""

    def __init__(self, path: str, timeout: float | None = None) -> None:
        self.path = path
        self._timeout = timeout

    @contextmanager
    def connect(self) -> Iterator[socket.socket]:
        with socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(self._timeout)
            try:
                sock.connect(self.path)
            except OSError as error:
                is_denied = isinstance(error, PermissionError)
                advice = "join the group that owns it" if is_denied else "start Docker, or set DOCKER_HOST"
                problem = f"Docker's engine cannot be reached at {self.path} ({error.strerror or error})"
                raise DockerError(f"{problem}: {advice}", 502) from None
            yield sock

    @contextmanager
    def open(self, call: ApiCall, body: object = None) -> Iterator[ReplyStream]:
        """Send a request, with `body` as JSON, and yield its reply."""
        data = b"" if body is None else json.dumps(body).encode()
        headers = [("Host", "docker"), ("Connection", "close"), ("Content-Length", str(len(data)))]
        headers += [("Content-Type", "application/json")] if data else []
        parser = h11.Connection(h11.CLIENT)
        events = (
            h11.Request(method=call.method, target=call.target, headers=headers),
            h11.Data(data),
            h11.EndOfMessage(),
        )
        with self.connect() as sock:
            try:
                sock.sendall(b"".join(parser.send(event) or b"" for event in events))
                yield ReplyStream(sock, parser)
            except (OSError, h11.RemoteProtocolError) as error:
                raise self.silence(error) from None

    def silence(self, cause: Exception) -> DockerError:
        """Return the error for a request that the engine has not answered."""
        return DockerError(f"Docker's engine at {self.path} has not answered ({cause}): try again", 502)

    def request(self, call: ApiCall, body: object = None) -> EngineReply:
        with self.open(call, body) as stream:
            return stream.whole()

    def ask(self, method: str, *pieces: str, **query: str) -> Any:
        """Return the parsed reply to a request without a body, in the engine's own version of the API."""
        return self.request(ApiCall(method, "", pieces, tuple(query.items()))).json()

    def inspect(self, kind: str, reference: str) -> Document | None:
        """Return the description of an object or an image, or None if there is none."""
        if {"", ".", ".."} & set(reference.split("/")):  # the engine would redirect to another path
            return None
        pieces = (kind, *reference.split("/"), *(["json"] if kind in (CONTAINERS, "images") else []))
        reply = self.request(ApiCall("GET", "", pieces))
        document: Document | None = None if reply.status in (400, 404) else reply.json()
        return document

    def list(self, kind: str, label: str = "", selection: filters.Filters | None = None) -> list[Document]:
        """Return the objects of a kind, even stopped containers. `label` is a KEY or KEY=VALUE that they must have."""
        encoded = filters.encode((selection or {}) | ({"label": [label]} if label else {}))
        if kind == CONTAINERS:
            return self.ask("GET", kind, "json", all="1", filters=encoded) or []
        found = self.ask("GET", kind, filters=encoded)
        return (found["Volumes"] if kind == VOLUMES else found) or []
