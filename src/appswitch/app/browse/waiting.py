"""Waits until the page that `app browse` is to open has a server."""

import socket
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

from appswitch.app.browse import urls
from appswitch.app.browse.settings import PROXY_ADDRESS
from appswitch.control.errors import SwitchError
from appswitch.features.apps.browse import socks
from appswitch.features.apps.browse.socks import SocksTarget
from appswitch.util.text.diagnostics import print_stderr, warn

#: Seconds for which a page's server is awaited.
TIMEOUT = 60.0
_POLL_INTERVAL, _PROBE_TIMEOUT = 0.25, 5.0

#: Returns the copy's current rows of `app ps`. It raises SwitchError if the copy is down.
ReadRows = Callable[[], Sequence[dict[str, Any]]]


def for_pages(name: str, read_rows: ReadRows) -> list[str]:
    """Return `urls.pages` once its first one is not expected to change. Raises SwitchError if there is none."""
    rows: Sequence[dict[str, Any]] = ()

    def is_known() -> bool:
        nonlocal rows
        rows = read_rows()
        return not urls.expects_page(name, rows)

    is_in_time = _wait(is_known, f"{name} to serve a page")
    if pages := urls.pages(name, rows):
        return pages
    problem = "serves a page now" if is_in_time else f"has served a page within {TIMEOUT:g}s"
    if failed := urls.failed_parts(rows):
        problem += f", and {failed[0]} has failed"
    raise SwitchError(f"no part of {name} {problem}: see `appswitch app ps` and `app logs`, or give a whole URL")


def for_port(name: str, url: str, proxy_port: int, read_rows: ReadRows) -> None:
    """Wait until the port of a URL at the copy's localhost has a server, and warn if it gets none."""
    if (port := urls.local_port(url)) is None:
        return
    target, has_server = SocksTarget(urlsplit(url).hostname or "", port), False

    def is_known() -> bool:
        nonlocal has_server
        rows = read_rows()
        # The rows lack host ports and other copies, but they spare the copy's own servers an empty connection.
        has_server = any(port in row["ports"] for row in rows) or _accepts(proxy_port, target)
        return has_server or not urls.may_start_server(rows)

    _wait(is_known, f"{name} to listen on port {port}")
    if not has_server:
        warn(f"nothing in {name} listens on port {port}: see `appswitch app ps` and `app logs`, then reload the page")


def _wait(is_done: Callable[[], bool], subject: str) -> bool:
    """Return whether a condition has come true in time. If it is not true at once, say what is awaited."""
    if is_done():
        return True
    print_stderr(f"waiting up to {TIMEOUT:g}s for {subject}")
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        time.sleep(_POLL_INTERVAL)
        if is_done():
            return True
    return False


def _accepts(proxy_port: int, target: SocksTarget) -> bool:
    """Return whether the window can connect to a server."""
    expected = socks.ACCEPTED + socks.reply(0)
    with suppress(OSError, ValueError), socket.create_connection((PROXY_ADDRESS, proxy_port), _PROBE_TIMEOUT) as probe:
        probe.sendall(socks.GREETING + socks.request(target))
        with probe.makefile("rb") as answers:
            return answers.read(len(expected)) == expected
    return False
