"""The HTTP error responses that the switch itself sends at a port of `--open` (http://NAME.localhost)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from appswitch.model.http_host import is_local
from appswitch.model.opening import Url

#: The maximum number of names in a response, which must fit into a new socket's send buffer.
MAX_LISTED = 50
_REASONS = {
    400: "Bad Request",
    403: "Forbidden",
    404: "Not Found",
    431: "Request Header Fields Too Large",
    503: "Service Unavailable",
}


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
