"""Finds the *page* for which a browser makes a request: the URL below `.localhost` in its Origin or Referer header."""

import re
from typing import NamedTuple

from appswitch.model.apps.opening_http import MAX_HEAD, host_in

_END = re.compile(rb"\n\r?\n")
_CONNECTION = re.compile(rb"\nconnection:[^\n]*", re.IGNORECASE)
_PAGE_URL = re.compile(rb"(https?)://([0-9a-z_.-]{1,245}\.localhost)\.?(?::([0-9]{1,5}))?(?:[/?#].*)?", re.DOTALL)
_URL_AUTHORITY = re.compile(rb"https?://([^/?#]*)")
_TARGET = re.compile(rb"[^ ]+ (?:https?://[^/ ]*)?(/[^ ]*)")
_UNPRINTABLE = re.compile(rb"[^!-~]")
_DEFAULT_PORTS = {b"http": 80, b"https": 443}
#: The values of Sec-Fetch-Dest whose response becomes a document.
_DOCUMENTS = {b"document", b"iframe", b"frame", b"fencedframe", b"embed", b"object"}


class Page(NamedTuple):
    """The lower-case host and the port of a page's URL."""

    host: str
    port: int


class RequestHead(NamedTuple):
    """What the head of a request says so far. Once `is_final` is true, more bytes do not change it."""

    page: Page | None = None
    is_final: bool = True
    #: A page of another site may have made the request without naming itself, or in a header that has not been read.
    hides_page: bool = False
    #: The head is complete, and its sender is a browser that may use the connection for another page's request.
    may_be_reused: bool = False
    #: The path and query of a navigation, which is a request whose response becomes a document. Otherwise it is "".
    navigates_to: str = ""
    #: It is a navigation of a whole window by GET, so a link can repeat it.
    is_link: bool = False


def read_head(data: bytes) -> RequestHead:
    """Read the complete header lines among the first MAX_HEAD bytes of an HTTP/1 request."""
    is_full, data = len(data) >= MAX_HEAD, data[:MAX_HEAD].lstrip(b"\r\n")
    end = _END.search(data)
    request_line, *lines = data[: end.start() if end else max(data.rfind(b"\n"), 0)].split(b"\n")
    headers: dict[bytes, bytes] = {}
    for line in lines:
        name, _, value = line.lower().partition(b":")
        headers.setdefault(name, value.strip(b" \t\r"))
    is_navigation = _is_navigation(request_line, headers)
    source = _source(headers, is_navigation=is_navigation)
    return RequestHead(
        page=_page(source),
        is_final=is_full or end is not None,
        hides_page=not source and _may_be_cross_site(headers, is_complete=end is not None),
        may_be_reused=end is not None and b"sec-fetch-site" in headers and b"upgrade" not in headers,
        navigates_to=_target(request_line) if is_navigation else "",
        is_link=request_line.startswith(b"GET ") and headers.get(b"sec-fetch-dest") == b"document",
    )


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
    is_from_script = b"origin" in headers and not request_line.startswith(b"POST ")  # a form sends Origin too
    return headers.get(b"accept", b"").startswith(b"text/html") and not is_from_script


def _source(headers: dict[bytes, bytes], *, is_navigation: bool) -> bytes:
    """Return the URL of the page that has made a request, or b"" if the request names none.

    Referer counts if Origin is missing or is `null`, as it is after a redirect. But if a cross-site request has its own
    host there, that is the URL of a style sheet, which any page may have loaded.
    """
    if (origin := headers.get(b"origin", b"null")) != b"null":
        return origin
    referer = headers.get(b"referer", b"")
    if not is_navigation and headers.get(b"sec-fetch-site") == b"cross-site" and (url := _URL_AUTHORITY.match(referer)):
        return b"" if host_in(url[1]) == host_in(headers.get(b"host", b"")) else referer
    return referer


def _may_be_cross_site(headers: dict[bytes, bytes], *, is_complete: bool) -> bool:
    """Return whether a page of another site may have made a request. A WebSocket may have only `Origin: null`."""
    if b"sec-fetch-site" in headers:
        return headers[b"sec-fetch-site"] == b"cross-site"
    return b"origin" in headers or not is_complete


def _page(source: bytes) -> Page | None:
    if (url := _PAGE_URL.fullmatch(source)) is None:
        return None
    return Page(url[2].decode("ascii"), int(url[3]) if url[3] else _DEFAULT_PORTS[url[1]])


def _target(request_line: bytes) -> str:
    """Return the path and query of a request, in a form that is safe after a host in a Location header."""
    target = found[1] if (found := _TARGET.match(request_line)) else b"/"
    return _UNPRINTABLE.sub(lambda byte: b"%%%02X" % ord(byte.group()), target).decode("ascii")
