"""Finds the HTTP/1 requests in what a client sends (RFC 9112). It does no I/O."""

import re
from collections.abc import Mapping

#: Chromium's URLs have up to 2 MiB. A connection with a longer head, or a longer line in a chunked body, is reset.
MAX_HEAD_SIZE = 4 << 20

#: A request's headers, with names and values in lower case.
Headers = Mapping[bytes, bytes]

_START = re.compile(rb"[!#$%&'*+.^_`|~0-9A-Za-z-]++ /")
#: A page can use any other method only after a request with OPTIONS has succeeded.
_STARTS_OF_PAGES = (b"GET /", b"HEAD /", b"POST /", b"OPTIONS /")
_END_OF_HEAD = re.compile(rb"\n\r?\n")
_CHUNK_SIZE = re.compile(rb"[0-9A-Fa-f]{1,16}")


def is_request(data: bytes) -> bool | None:
    """Return whether data begins with a request, or None if only more data can tell."""
    if not _START.match(data):
        return None if any(start.startswith(data) for start in _STARTS_OF_PAGES) else False
    line, is_complete, _ = data.partition(b"\n")
    return line.rstrip(b"\r").endswith((b" HTTP/1.1", b" HTTP/1.0")) if is_complete else None


def head_size(data: bytes) -> int | None:
    """Return the size of the head with which data begins, or None if that is incomplete."""
    end = _END_OF_HEAD.search(data)
    return end.end() if end else None


def line_size(data: bytes) -> int | None:
    """Like `head_size`, for one line."""
    return data.find(b"\n") + 1 or None


def headers_of(head: bytes) -> Headers:
    fields = (line.partition(b":") for line in head.lower().split(b"\n")[1:])
    return {name: value.strip() for name, has_value, value in fields if has_value}


def body_size(headers: Headers) -> int | None:
    """Return the size of a request's body, or None if that comes in chunks. Raises ValueError."""
    if b"transfer-encoding" in headers:
        return None
    if not (length := headers.get(b"content-length", b"0")).isdigit():
        raise ValueError("the length is no number")
    return int(length)


def chunk_size(line: bytes) -> int:
    """Return the size that the first line of a chunk announces. Raises ValueError."""
    if (size := _CHUNK_SIZE.match(line)) is None:
        raise ValueError("the chunk has no size")
    return int(size[0], 16)


def may_change_protocol(headers: Headers) -> bool:
    """Return whether something other than a request may follow, as the frames of a WebSocket do."""
    return b"upgrade" in headers
