"""Authenticates requests to `appswitch ui`. Loopback alone is no protection: any local user or web site can reach
it.
"""

from __future__ import annotations

import re
import secrets
import threading
from http import HTTPStatus

from appswitch.switch.api.web import HttpRefusal, HttpRequest

_COOKIE_NAME = "appswitch"
#: Any port is accepted, because `ssh -L` may forward the page to a different one.
_LOOPBACK_HOST = re.compile(r"(127\.0\.0\.1|localhost|\[::1\])(:[0-9]{1,5})?", re.IGNORECASE)


def check_origin(request: HttpRequest) -> None:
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
        if not any(
            _constant_time_equal(cookie.strip(), self._cookie) for cookie in cookies
        ) or not request.path.startswith(self.path):
            raise HttpRefusal(HTTPStatus.FORBIDDEN, "open the last link that `appswitch ui` printed")
        return request.path.removeprefix(self.path)


def _constant_time_equal(given: str, secret: str) -> bool:
    return given.isascii() and secrets.compare_digest(given, secret)
