"""Chooses the URL that a copy's window opens. It does no I/O."""

import re
from collections.abc import Iterable, Mapping
from typing import Any
from urllib.parse import urljoin, urlsplit

from appswitch.app import servers

#: The usual ports of front ends, which come before those of their APIs: Vite's, Angular's, Astro's, Parcel's, Next's.
_FRONT_END_PORTS = (5173, 4200, 4321, 1234, 3000)
_FRONT_END_PARTS = ("web", "frontend")
_SCHEME = re.compile(r"([a-z][a-z0-9+.-]*):(?!\d)", re.IGNORECASE)
_PORT = re.compile(r":?\d+(?:[/?#]|$)")


def pages(name: str, rows: Iterable[Mapping[str, Any]]) -> list[str]:
    """Return the URLs of the copy `name`, given its rows of `app ps`, starting with its likeliest page."""
    candidates = []
    for row in rows:
        if row["name"].partition("/")[0] != name:  # the part has a localhost of its own
            candidates += [((False, True, True, len(_FRONT_END_PORTS)), link) for link in row["links"]]
            continue
        opened = [urlsplit(link).port or 80 for link in row["links"]]
        is_front_end = row["part"].partition(".")[0] in _FRONT_END_PARTS
        for port in filter(lambda port: port in opened or servers.may_serve_pages(port), row["ports"]):
            usual = (*_FRONT_END_PORTS, port).index(port)
            rank = (not opened, not is_front_end, port not in opened, usual)
            candidates.append((rank, f"http://localhost:{port}".removesuffix(":80")))
    return list(dict.fromkeys(url for _, url in sorted(candidates, key=lambda candidate: candidate[0])))


def complete(text: str, base: str | None) -> str | None:
    """Return the URL that the user means by a URL, a port or a path, or None for a path without a `base`.

    Raises ValueError with a whole message.
    """
    text = text.strip()
    if text.startswith("/"):
        return base and urljoin(base, "/" + text.lstrip("/"))
    if _PORT.match(text):
        url = f"http://localhost:{text.removeprefix(':')}"
    else:
        url = text if _SCHEME.match(text) else f"http://{text}"
    try:
        parts = urlsplit(url)
        is_valid = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0 and url.isprintable()
    except ValueError:
        is_valid = False
    if not is_valid:
        raise ValueError(f"{text[:80]!r} is no URL of http or https: write http://localhost:3000/login, 3000 or /login")
    return url
