"""Encodes the CONNECT request to an HTTP proxy, and finds the end of its response (RFC 9110, 9.3.6)."""

import binascii
import re

from appswitch.model import domains
from appswitch.model.address import pack
from appswitch.model.options.proxy import authority

#: The maximum size of a response's head, with any interim responses before it.
MAX_RESPONSE = 32 << 10
_VERSION = b"HTTP/1."
_STATUS_LINE = re.compile(rb"HTTP/1\.\d +([1-5]\d\d)[ \r\n]")
_END_OF_HEAD = re.compile(rb"\n\r?\n")
_SWITCHING_PROTOCOLS = 101


class NotHttp(ValueError):
    """What the proxy has sent is no HTTP response. The message never quotes it."""


def request(host: str, port: int, user: str, password: str) -> bytes:
    """Return the request for a tunnel. `user` is as in a URL, or "". Raises ValueError unless `host` is normalized."""
    if not domains.is_name(host):
        pack(host)
    target = authority(host, port)
    lines = [f"CONNECT {target} HTTP/1.1", f"Host: {target}", *authorization(user, password)]
    return "\r\n".join([*lines, "", ""]).encode()


def authorization(user: str, password: str) -> list[str]:
    """Return the header that logs a user in at a proxy, or no header for the user ""."""
    credentials = _unquote(user) + b":" + password.encode(errors="replace")
    return [f"Proxy-Authorization: Basic {binascii.b2a_base64(credentials, newline=False).decode()}"] if user else []


def _unquote(text: str) -> bytes:
    return re.sub(rb"%([0-9a-fA-F]{2})", lambda match: bytes([int(match[1], 16)]), text.encode())


class ResponseReader:
    """Reads a response in pieces. What follows its head belongs to the tunnel, and must stay in the socket."""

    def __init__(self) -> None:
        #: The final response's status code, or 0 until its head is complete.
        self.status = 0
        self._head = b""
        self._size = 0

    def feed(self, data: bytes) -> int:
        """Take the next bytes, and return how many of them it has used. Raises NotHttp."""
        known = len(self._head)
        head = self._head + data
        if not _VERSION.startswith(head[: len(_VERSION)]):
            raise NotHttp("its response is not HTTP")
        end = _END_OF_HEAD.search(head, max(0, known - 2))
        used = len(data) if end is None else end.end() - known
        self._size += used
        if self._size > MAX_RESPONSE:
            raise NotHttp("its response is too long")
        self._head = head if end is None else b""
        if end is not None:
            if (line := _STATUS_LINE.match(head)) is None:
                raise NotHttp("its response has no status code")
            if (status := int(line[1])) >= 200 or status == _SWITCHING_PROTOCOLS:
                self.status = status
        return used
