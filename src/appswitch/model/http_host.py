"""Finds the Host header in the first bytes of an HTTP/1 request (RFC 9112).

The result never depends on how the bytes were split: once there is one, more bytes do not change it.
"""

from __future__ import annotations

import re

from appswitch.model.address import is_loopback, pack

#: The Host header must end within this many bytes.
MAX_HEAD = 32 * 1024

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
    """Return the lower-case host without port or trailing dot, or None if incomplete. Raises BadRequest if invalid."""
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
    authority = _AUTHORITY.fullmatch(value.strip(b" \t\r").lower())
    if authority is None:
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
