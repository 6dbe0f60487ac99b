"""Answers the HTTP requests of `appswitch ui`: serves the page and its graph library, and proxies the switch's API.

Every request is authenticated. Loopback alone is no protection: any local user or web site can reach it.
"""

import json
import os
import re
import secrets
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from http import HTTPStatus
from pathlib import Path
from urllib.parse import parse_qs

from appswitch.client import ApiError, Client
from appswitch.control.errors import SwitchError
from appswitch.model.apps import app_tags
from appswitch.model.options import forwarder_tags
from appswitch.switch.api.web import HttpRefusal, HttpRequest, Response, require_read_method

_MEDIA_TYPES = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
_TEXT = "text/plain; charset=utf-8"
#: The API routes that the page may request.
_API_ROUTES = frozenset(f"v1/{name}" for name in ("status", "services", "programs", "traffic", "flows", "events"))
_SECURITY_HEADERS = {
    # Trusted types make the browser refuse to turn any string into markup.
    "Content-Security-Policy": "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
}
_COOKIE_NAME = "appswitch"
#: Any port is accepted, because `ssh -L` may forward the page to a different one.
_LOOPBACK_HOST = re.compile(r"(127\.0\.0\.1|localhost|\[::1\])(:[0-9]{1,5})?", re.IGNORECASE)


def _check_origin(request: HttpRequest) -> None:
    """Raise HttpRefusal if the request names another host (DNS rebinding) or comes from another site."""
    host = request.headers.get("host", "")
    if not _LOOPBACK_HOST.fullmatch(host):
        raise HttpRefusal(HTTPStatus.FORBIDDEN, "this page answers only at 127.0.0.1 and localhost")
    if request.headers.get("origin") not in (None, f"http://{host}"):
        raise HttpRefusal(HTTPStatus.FORBIDDEN, "this page does not answer other sites")


class PageAccess:
    """Exchanges a one-time secret for a session cookie, and checks that cookie.

    Browsers send a host's cookies to all its ports, and another user may listen on one. The page is therefore served
    below a random path, and the cookie is limited to that path.
    """

    def __init__(self) -> None:
        self.secret = secrets.token_urlsafe(24)
        self.path = f"/{secrets.token_urlsafe(12)}/"
        self._cookie = f"{_COOKIE_NAME}={secrets.token_urlsafe(24)}"
        self._lock = threading.Lock()

    def exchange(self, secret: str) -> str:
        """Replace the one-time secret, and return the value of Set-Cookie. Raises HttpRefusal if it is wrong."""
        with self._lock:
            if not _constant_time_equal(secret, self.secret):
                raise HttpRefusal(
                    HTTPStatus.FORBIDDEN, "a link works once: open the last one that `appswitch ui` printed"
                )
            self.secret = secrets.token_urlsafe(24)
        return f"{self._cookie}; Path={self.path}; HttpOnly; SameSite=Strict"

    def check(self, request: HttpRequest) -> str:
        """Return the request's path relative to the page. Raises HttpRefusal if the cookie or the path is wrong."""
        cookies = request.headers.get("cookie", "").split(";")
        has_cookie = any(_constant_time_equal(cookie.strip(), self._cookie) for cookie in cookies)
        if not has_cookie or not request.path.startswith(self.path):
            raise HttpRefusal(HTTPStatus.FORBIDDEN, "open the last link that `appswitch ui` printed")
        return request.path.removeprefix(self.path)


def _constant_time_equal(given: str, secret: str) -> bool:
    return given.isascii() and secrets.compare_digest(given, secret)


def _load_files() -> dict[str, Response]:
    """Load the static files, keyed by name. Raises SwitchError if the graph library is not installed."""
    try:
        from xstatic.pkg import dagre
    except ImportError:
        raise SwitchError(
            "the map needs the library Dagre: `pip install XStatic-Dagre`, or `apt install python3-xstatic-dagre`"
        ) from None
    paths = [*Path(__file__).with_name("page").iterdir(), Path(dagre.BASE_DIR, "dagre.min.js")]
    return {
        path.name: Response(path.read_bytes(), f"{_MEDIA_TYPES[path.suffix]}; charset=utf-8")
        for path in paths
        if path.suffix in _MEDIA_TYPES
    }


class BrowserLaunch:
    """Passes the one-time URL to the browser that `ui` starts, whose command line every user can read.

    The browser gets an address without a secret, at a port of its own. That redirects one request of our own user.
    """

    def __init__(self, url: str) -> None:
        self._unused = [url]

    def answer(self, request: HttpRequest) -> Response:
        _check_origin(request)
        if request.uid == os.geteuid() and (request.method, request.path) == ("GET", "/"):
            with suppress(IndexError):
                headers = {"Refresh": f"0; url={self._unused.pop()}", **_SECURITY_HEADERS}
                return Response(b"", "text/html", headers=headers)
        text = b"open the last link that `appswitch ui` printed\n"
        return Response(text, _TEXT, HTTPStatus.FORBIDDEN, _SECURITY_HEADERS)


class MapSite:
    """The map's web site. `options` are the flags that select this switch. `on_opened` runs when the URL is used.

    `read_copies` returns the states of the viewer's copies, and may raise SwitchError.
    """

    def __init__(
        self, client: Client, read_copies: Callable[[], object], options: list[str], on_opened: Callable[[], object]
    ) -> None:
        self._client, self._read_copies, self._on_opened = client, read_copies, on_opened
        self._access = PageAccess()
        settings = {"options": options, "internal_tags": [*app_tags.KEYS, *forwarder_tags.KEYS]}
        self._files = _load_files() | {"settings.json": Response(json.dumps(settings).encode())}

    def url(self, port: int) -> str:
        """Return the one-time URL that admits one browser."""
        return f"http://127.0.0.1:{port}/?secret={self._access.secret}"

    def answer(self, request: HttpRequest) -> Response:
        try:
            response = self._answer(request)
        except HttpRefusal as refusal:
            response = replace(refusal.response(), body=f"{refusal}\n".encode(errors="replace"), media_type=_TEXT)
        return replace(response, headers={**response.headers, **_SECURITY_HEADERS})

    def _answer(self, request: HttpRequest) -> Response:
        _check_origin(request)
        require_read_method(request)
        if request.path == "/favicon.ico":
            return self._files["icon.svg"]
        if request.path == "/":
            cookie = self._access.exchange(request.query.removeprefix("secret="))
            self._on_opened()
            # Refresh instead of redirecting: after a click in a web terminal, a redirect would omit the strict cookie.
            return Response(b"", "text/html", headers={"Set-Cookie": cookie, "Refresh": f"0; url={self._access.path}"})
        name = self._access.check(request) or "index.html"
        if name in self._files:
            return self._files[name]
        if name == "copies.json":
            try:
                return Response(json.dumps(self._read_copies()).encode())
            except SwitchError as error:
                raise HttpRefusal(HTTPStatus.BAD_GATEWAY, str(error)) from None
        if name not in _API_ROUTES:
            raise HttpRefusal(HTTPStatus.NOT_FOUND, "page not found")
        try:
            return Response(self._client.get(f"/{name}", parse_qs(request.query)))
        except ApiError as error:
            raise HttpRefusal(error.status or HTTPStatus.BAD_GATEWAY, str(error)) from None
