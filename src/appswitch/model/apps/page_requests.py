"""Finds the *page* for which a browser makes a request: the URL below `.localhost` in its Origin or Referer header.

A navigation has no page, even in a frame. Its response gets the origin of plain `localhost`, and so could read what
the browser has stored for the copy that has the focus.
"""

import re
from typing import NamedTuple

from appswitch.model.apps.opening_http import MAX_HEAD

_END = re.compile(rb"\n\r?\n")
_CONNECTION = re.compile(rb"\nconnection:[^\n]*", re.IGNORECASE)
_PAGE_URL = re.compile(rb"(https?)://([0-9a-z_.-]{1,245}\.localhost)\.?(?::([0-9]{1,5}))?(?:[/?#].*)?", re.DOTALL)
_DEFAULT_PORTS = {b"http": 80, b"https": 443}
#: The values of Sec-Fetch-Dest whose response becomes a document.
_DOCUMENTS = {b"document", b"iframe", b"frame", b"fencedframe", b"embed", b"object"}


class Page(NamedTuple):
    """The lower-case host and the port of a page's URL."""

    host: str
    port: int


class RequestHead(NamedTuple):
    """What the head of a request says so far. Once `is_final` is true, more bytes do not change it.

    `hides_page` is true for the complete head of a request that a page of another site has made without naming itself.
    """

    page: Page | None
    is_final: bool
    hides_page: bool = False


def read_head(data: bytes) -> RequestHead:
    """Read the complete header lines among the first MAX_HEAD bytes of an HTTP/1 request."""
    is_full, data = len(data) >= MAX_HEAD, data[:MAX_HEAD].lstrip(b"\r\n")
    end = _END.search(data)
    request_line, *lines = data[: end.start() if end else max(data.rfind(b"\n"), 0)].lower().split(b"\n")
    headers: dict[bytes, bytes] = {}
    for line in lines:
        name, _, value = line.partition(b":")
        headers.setdefault(name, value.strip(b" \t\r"))
    is_final = is_full or end is not None
    if _is_navigation(request_line, headers):
        return RequestHead(None, is_final)
    page = _page(headers)
    return RequestHead(page, is_final, hides_page=page is None and end is not None and _may_be_from_page(headers))


def closing_head(data: bytes) -> tuple[int, bytes]:
    """Return the size of a request's complete head, and that head with `Connection: close`. Else return 0 and b""."""
    start = len(data) - len(data.lstrip(b"\r\n"))
    if (end := _END.search(data, start)) is None:
        return 0, b""
    return end.end(), _CONNECTION.sub(b"", data[: end.start()]) + b"\nConnection: close\r\n\r\n"


def _is_navigation(request_line: bytes, headers: dict[bytes, bytes]) -> bool:
    """Return whether a request loads a document. Old browsers send no Sec-Fetch headers, and none does to 0.0.0.0."""
    if b"upgrade-insecure-requests" in headers or headers.get(b"sec-fetch-dest") in _DOCUMENTS:
        return True
    if b"sec-fetch-mode" in headers:
        return headers[b"sec-fetch-mode"].endswith(b"navigate")
    is_from_script = b"origin" in headers and not request_line.startswith(b"post ")  # a form sends Origin too
    return headers.get(b"accept", b"").startswith(b"text/html") and not is_from_script


def _may_be_from_page(headers: dict[bytes, bytes]) -> bool:
    """Return whether a browser has made a request for an unknown site. A Referer may only be that of a style sheet."""
    is_anonymous = headers.get(b"origin", b"null") == b"null"
    return is_anonymous and headers.get(b"sec-fetch-site") == b"cross-site" and b"upgrade" not in headers


def _page(headers: dict[bytes, bytes]) -> Page | None:
    """Return the page in Origin, or in Referer if Origin is missing or is `null`, as it is after a redirect."""
    origin = headers.get(b"origin", b"null")
    url = _PAGE_URL.fullmatch(headers.get(b"referer", b"") if origin == b"null" else origin)
    if url is None:
        return None
    return Page(url[2].decode("ascii"), int(url[3]) if url[3] else _DEFAULT_PORTS[url[1]])
