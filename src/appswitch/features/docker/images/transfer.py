"""Sends a client's request to the engine with its headers and a body of any size, and streams the reply back."""

import json
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress

import h11

from appswitch.features.docker.endpoints import ApiCall
from appswitch.features.docker.engine import DockerEngine, ReplyStream
from appswitch.features.docker.exchange import Exchange
from appswitch.features.docker.settings import Document

_OWN_HEADERS = (b"connection", b"content-length", b"expect", b"host", b"transfer-encoding", b"upgrade")


def is_true(parameter: str) -> bool:
    """Return how the engine reads a parameter that is a flag."""
    return parameter.strip().lower() not in ("", "0", "no", "false", "none")


@contextmanager
def forward(
    exchange: Exchange, engine: DockerEngine, call: ApiCall, body: Iterable[bytes] | None = None
) -> Iterator[ReplyStream]:
    """Send `call` with the client's headers, and yield the reply. Raises DockerError, also if that is an error."""
    headers = [each for each in exchange.headers if each[0].lower() not in _OWN_HEADERS]
    headers += [(b"Host", b"docker"), (b"Connection", b"close")]
    headers += [] if body is None else [(b"Transfer-Encoding", b"chunked")]
    parser = h11.Connection(h11.CLIENT)
    with engine.connect() as sock:
        with suppress(BrokenPipeError):  # the engine has answered early
            sock.sendall(parser.send(h11.Request(method=call.method, target=call.target, headers=headers)) or b"")
            for chunk in filter(None, body or ()):
                sock.sendall(parser.send(h11.Data(chunk)) or b"")
            sock.sendall(parser.send(h11.EndOfMessage()) or b"")
        try:
            stream = ReplyStream(sock, parser)
        except (OSError, h11.RemoteProtocolError) as error:
            raise engine.silence(error) from None
        if stream.status >= 400:
            stream.whole().raise_if_failed()
        yield stream


def lines(stream: ReplyStream) -> Iterator[str]:
    """Yield the lines of a reply that reports progress, with their ends. Each is one JSON object."""
    rest = b""
    for chunk in stream.chunks():
        *complete, rest = (rest + chunk).split(b"\n")
        yield from (line.decode(errors="replace") + "\n" for line in complete)
    if rest:
        yield rest.decode(errors="replace")


def message_of(line: str) -> Document:
    """Return the object in a line of progress, or an empty one."""
    with suppress(ValueError):
        if isinstance(message := json.loads(line), dict):
            return message
    return {}


def line_of(message: Document) -> str:
    return json.dumps(message, separators=(",", ":")) + "\r\n"
