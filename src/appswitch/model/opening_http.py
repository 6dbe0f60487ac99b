"""HTTP at a port of `--open` (http://NAME.localhost): finds a request's Host header, and builds error responses."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import NamedTuple

from appswitch.model.address import is_loopback, pack
from appswitch.model.opening import Url

#: The Host header must end within this many bytes.
MAX_HEAD = 32 * 1024
#: The maximum number of names in a response, which must fit into a new socket's send buffer.
MAX_LISTED = 50
_REASONS = {
    400: "Bad Request",
    403: "Forbidden",
    404: "Not Found",
    431: "Request Header Fields Too Large",
    503: "Service Unavailable",
}

_METHOD = rb"[!#$%&'*+.^_`|~0-9A-Za-z-]++"
_REQUEST_LINE = re.compile(rb"[\r\n]*+" + _METHOD + rb" [^\x00-\x20]++ HTTP/1\.[0-9]\r?(?=\n)")
_PARTIAL_REQUEST_LINE = re.compile(rb"[\r\n]*+(?:" + _METHOD + rb"(?: [^\x00-\x1f]*+\r?)?)?")
_HOST_OR_END = re.compile(rb"\n(?:host:([^\n]*+)|\r?)\n", re.IGNORECASE)
_AUTHORITY = re.compile(rb"(\[[0-9a-f:.]{2,45}\]|[0-9a-z_.-]{1,255})(?::[0-9]*+)?")


class BadRequest(ValueError):
    """Raised for a request that cannot be routed. The message and `status` are sent to the client."""

    def __init__(self, message: str, status: int = 400) -> None:
        super().__init__(message)
        self.status = status


def host_of(data: bytes) -> str | None:
    """Return the lower-case host without port or trailing dot, or None if incomplete. Raises BadRequest if invalid.

    The result never depends on how the bytes of the request (RFC 9112) were split: more bytes do not change it.
    """
    data = data[:MAX_HEAD]
    if line := _REQUEST_LINE.match(data):
        if header := _HOST_OR_END.search(data, line.end()):
            return _normalize(header[1])
    elif not _PARTIAL_REQUEST_LINE.fullmatch(data):
        raise BadRequest("This port serves only HTTP/1 without TLS: use an http:// URL.")
    if len(data) == MAX_HEAD:
        raise BadRequest(f"The request has no Host header in its first {MAX_HEAD} bytes: send it earlier.", 431)
    return None


def _normalize(value: bytes | None) -> str:
    if value is None:
        raise BadRequest("The request has no Host header: send one, such as NAME.localhost.")
    if (authority := _AUTHORITY.fullmatch(value.strip(b" \t\r").lower())) is None:
        raise BadRequest("The request's Host header is invalid: send NAME.localhost.")
    return authority[1].decode("ascii").removesuffix(".")


def is_local(host: str) -> bool:
    """Return whether `host` always means this machine. Any other may be a web site's name that resolves to loopback."""
    if host == "localhost" or host.endswith(".localhost"):
        return True
    try:
        return is_loopback(pack(host.strip("[]")))
    except ValueError:
        return False


class HttpError(NamedTuple):
    status: int
    text: str

    def encode(self, *, with_body: bool = True) -> bytes:
        body = f"AppSwitch: {self.text}\n".encode()
        head = (
            f"HTTP/1.1 {self.status} {_REASONS[self.status]}\r\n"
            "Content-Type: text/plain; charset=utf-8\r\n"
            "X-Content-Type-Options: nosniff\r\n"
            "Cache-Control: no-store\r\n"
            f"Content-Length: {len(body)}\r\n"
            "Connection: close\r\n\r\n"
        )
        return head.encode() + (body if with_body else b"")


def unknown_host(host: str, host_port: int, names: Iterable[str]) -> HttpError:
    """Return a 404 that lists the `names` served at the port, except to a page of another origin."""
    if not is_local(host):
        return HttpError(404, "This port does not serve that host: use http://NAME.localhost.")
    lines = [str(Url(name, host_port)) for name in sorted(names)]
    if len(lines) > MAX_LISTED:
        lines[MAX_LISTED:] = [f"and {len(lines) - MAX_LISTED} more: see `appswitch services`"]
    return HttpError(404, "\n".join([f"No program is open at {host}. This port serves:\n", *lines]))


def not_listening(name: str, ports: Iterable[int]) -> HttpError:
    listed = " or ".join(map(str, sorted(set(ports))))
    return HttpError(503, f"{name} does not listen on its port {listed} now, or is drained: retry, or see its output.")


def overloaded(name: str) -> HttpError:
    return HttpError(503, f"{name} does not accept connections, and its queue is full: retry later.")


def denied(name: str) -> HttpError:
    return HttpError(403, f"The policy denies this connection to {name}: see `appswitch denials`.")
