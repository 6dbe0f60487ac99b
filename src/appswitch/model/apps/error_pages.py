"""The answers that the switch itself gives at a URL: a page for a browser, and a line of text for other clients.

A page about something that is down asks again every second, and reloads when the answer is another one. It asks for the
icon, because its own URL may be valid only once.
"""

import binascii
import hashlib
import re
import zlib
from collections.abc import Sequence
from typing import NamedTuple

#: The module `html` escapes the same characters, but its tables would take 0.5 MiB in every switch.
_ENTITIES = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;", "'": "&#x27;"})
_REASONS = {
    307: "Temporary Redirect",
    400: "Bad Request",
    403: "Forbidden",
    404: "Not Found",
    409: "Conflict",
    431: "Request Header Fields Too Large",
    503: "Service Unavailable",
}
_ACCEPTS_HTML = re.compile(rb"\naccept:[^\n]*text/html", re.IGNORECASE)
_COMMAND = re.compile(r"`(appswitch [^`]*|open)`")
_STYLE = (
    "html{color-scheme:light dark;font:17px/1.7 system-ui,sans-serif;overflow-wrap:anywhere}"
    "body{max-width:40em;margin:12vh auto;padding:0 1.2em}h1{line-height:1.25}"
    "code{background:#8883;border-radius:.3em;padding:.1em .35em;user-select:all;display:inline-block}"
    "small{opacity:.7}"
)
_RELOAD_SCRIPT = """
const shown = document.documentElement.dataset.answer;
async function check() {
  const options = {method: "HEAD", cache: "no-store", redirect: "manual"};
  const answer = await fetch("/favicon.ico?appswitch", options).catch(() => null);
  document.querySelector("small").textContent = `${answer ? "" : "Nothing answers now. "}This page reloads by itself.`;
  if (answer && answer.headers.get("AppSwitch-Answer") !== shown) location.reload();
  else setTimeout(check, 1000);
}
setTimeout(check, 1000);
"""
#: The start of the requests of that script.
POLL = b"HEAD /favicon.ico?appswitch "
_SCRIPT_HASH = binascii.b2a_base64(hashlib.sha256(_RELOAD_SCRIPT.encode()).digest(), newline=False).decode()
_POLICY = f"default-src 'none'; style-src 'unsafe-inline'; script-src 'sha256-{_SCRIPT_HASH}'; connect-src 'self'"


class HttpError(NamedTuple):
    """An error, or a redirect to `location`. With `urls`, even none, every client gets a page that ends with `advice`.

    `service` is the label of the part or the name that is down, if the error says that. The page then reloads.
    """

    status: int
    text: str
    urls: Sequence[str] | None = None
    advice: str = ""
    location: str = ""
    service: str = ""
    title: str = ""

    def encode(self, request: bytes = b"") -> bytes:
        """Return the response to a request, of which only the start need be known."""
        is_page = self.urls is not None or bool(_ACCEPTS_HTML.search(request))
        body = (self._page() if is_page else f"AppSwitch: {self.text}\n").encode(errors="replace")
        location = f"Location: {self.location}\r\n" if self.location else ""
        head = (
            f"HTTP/1.1 {self.status} {_REASONS[self.status]}\r\n"
            f"{location}"
            f"Content-Type: text/{'html' if is_page else 'plain'}; charset=utf-8\r\n"
            f"Content-Security-Policy: {_POLICY}\r\n"
            "X-Content-Type-Options: nosniff\r\n"
            "Cache-Control: no-store\r\n"
            f"AppSwitch-Answer: {self._checksum()}\r\n"
            f"Content-Length: {len(body)}\r\n"
            "Connection: close\r\n\r\n"
        )
        return head.encode() + (b"" if request.startswith(b"HEAD ") else body)

    def _checksum(self) -> str:
        return f"{zlib.crc32(self.text.encode(errors='replace')):08x}"

    def _page(self) -> str:
        """Return an HTML page with so little markup that it can also be read in a terminal."""
        items = "".join(f'<li><a href="{url}">{url}</a>\n' for url in map(_escape, self.urls or ()))
        title = _escape(self.title or _REASONS[self.status].capitalize())
        reload = f"<p><small>This page reloads by itself.</small>\n<script>{_RELOAD_SCRIPT}</script>\n"
        return (
            f'<!DOCTYPE html><html lang="en" data-answer="{self._checksum()}"><title>AppSwitch: {title}</title>\n'
            f'<meta name="viewport" content="width=device-width"><style>{_STYLE}</style>\n'
            f"<h1>{title}</h1>\n<p>AppSwitch: {_markup(self.text)}\n"
            + (f"<ul>\n{items}</ul>\n" if items else "")
            + (f"<p>{_markup(self.advice)}\n" if self.advice else "")
            + (reload if self.service else "")
        )


def _markup(text: str) -> str:
    return _COMMAND.sub(r"<code>\1</code>", _escape(text))


def _escape(text: str) -> str:
    return text.translate(_ENTITIES)
