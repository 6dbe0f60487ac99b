"""Who may see the page. Every user of the host can connect to loopback, and so can every site in the browser."""

from __future__ import annotations

import re
import secrets
import threading
from http import HTTPStatus

from appswitch.switch.api.web import Refused, Request

_COOKIE = "appswitch"
#: With any port, for `ssh -L` may bring the page to another.
_LOOPBACK = re.compile(r"(127\.0\.0\.1|localhost|\[::1\])(:[0-9]{1,5})?", re.IGNORECASE)


def check_site(request: Request) -> None:
    """Refused when the request names another host (DNS rebinding), or another site has made it."""
    host = request.headers.get("host", "")
    if not _LOOPBACK.fullmatch(host):
        raise Refused(HTTPStatus.FORBIDDEN, "this page answers only at 127.0.0.1 and localhost")
    if request.headers.get("origin") not in (None, f"http://{host}"):
        raise Refused(HTTPStatus.FORBIDDEN, "this page does not answer other sites")


class Access:
    """A secret that is good once becomes a cookie.

    Browsers send a host's cookies to all its ports, and another user may listen at one. So the page lives below a
    random path, and the cookie is for that path alone.
    """

    def __init__(self) -> None:
        self.secret = secrets.token_urlsafe(24)
        self.path = f"/{secrets.token_urlsafe(12)}/"
        self._cookie = f"{_COOKIE}={secrets.token_urlsafe(24)}"
        self._lock = threading.Lock()

    def exchange(self, secret: str) -> str:
        """The value of Set-Cookie. A new secret takes this one's place. Refused."""
        with self._lock:
            if not _same(secret, self.secret):
                raise Refused(HTTPStatus.FORBIDDEN, "a link works once: open the last one that `appswitch ui` printed")
            self.secret = secrets.token_urlsafe(24)
        return f"{self._cookie}; Path={self.path}; HttpOnly; SameSite=Strict"

    def check(self, request: Request) -> str:
        """What the request's path has after the page's own. Refused without the cookie."""
        cookies = request.headers.get("cookie", "").split(";")
        if not any(_same(cookie.strip(), self._cookie) for cookie in cookies) or not request.path.startswith(self.path):
            raise Refused(HTTPStatus.FORBIDDEN, "open the last link that `appswitch ui` printed")
        return request.path.removeprefix(self.path)


def _same(given: str, secret: str) -> bool:
    return given.isascii() and secrets.compare_digest(given, secret)
