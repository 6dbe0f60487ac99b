"""Chooses the URL that a copy's window opens. It does no I/O."""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any
from urllib.parse import urljoin, urlsplit

from appswitch.app import servers, status
from appswitch.app.file import start_command
from appswitch.model.apps import opening_http

#: The usual ports of front ends, which come before those of their APIs: Vite's, Angular's, Astro's, Parcel's, Next's.
_FRONT_END_PORTS = (5173, 4200, 4321, 1234, 3000)
_FRONT_END_PARTS = ("web", "frontend")
_STARTING = (status.WAITING, status.STARTING, status.RESTARTING)
_SCHEME = re.compile(r"([a-z][a-z0-9+.-]*):(?!\d)", re.IGNORECASE)
_FILE = re.compile(r"file:(?://(?:localhost)?)?/(?!/)", re.IGNORECASE)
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


def expects_page(name: str, rows: Sequence[Mapping[str, Any]]) -> bool:
    """Return whether the copy may yet serve its first page, or a likelier one than it has."""
    if not pages(name, rows):
        return may_start_server(rows)
    if any(row["part"] == start_command.PART and row["state"] == status.RUNNING for row in rows):
        # It lacks one of its usual ports, which may be that of a front end that builds slowly.
        return not any(port in _FRONT_END_PORTS for row in rows for port in row["ports"])
    fronts = [row for row in rows if row["part"].partition(".")[0] in (*_FRONT_END_PARTS, start_command.PART)]
    is_served = any(row["state"] not in _STARTING and row["ports"] for row in fronts)
    return not is_served and any(row["state"] in _STARTING for row in fronts)


def may_start_server(rows: Sequence[Mapping[str, Any]]) -> bool:
    """Return whether any of a copy's parts runs, or is about to. A container may have outlived a part's failure."""
    has_failure = bool(failed_parts(rows))
    rows = [row for row in rows if not (has_failure and row["part"].startswith("docker:"))]
    return any(row["state"] in (*_STARTING, status.READY, status.RUNNING) for row in rows)


def failed_parts(rows: Iterable[Mapping[str, Any]]) -> list[str]:
    return [row["part"] for row in rows if row["state"] == status.FAILED]


def needs_page(text: str) -> bool:
    """Return whether `complete` needs a base for this text."""
    return text.strip().startswith("/")


def is_file(url: str) -> bool:
    """Return whether a URL is that of a file of this machine."""
    return _FILE.match(url) is not None


def local_port(url: str) -> int | None:
    """Return the port of a result of `complete` if that leads to the copy's localhost, or else None."""
    parts = urlsplit(url)
    if is_file(url) or not opening_http.is_local((parts.hostname or "").removesuffix(".")):
        return None
    return parts.port or (443 if parts.scheme == "https" else 80)


def complete(text: str, base: str) -> str:
    """Return the URL that the user means by a URL, a port or a path. Raises ValueError with a whole message."""
    text = text.strip()
    if is_file(text) and text.isprintable():
        return text
    if needs_page(text):
        return urljoin(base, "/" + text.lstrip("/"))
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
        raise ValueError(f"{text[:80]!r} is no URL of a page: write http://localhost:3000/login, 3000 or /login")
    return url
