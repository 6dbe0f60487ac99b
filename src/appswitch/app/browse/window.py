"""Starts a copy's browser, and waits until it is known to show the URL."""

import os
import re
import signal
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path

from appswitch.app.browse import browsers, settings, urls
from appswitch.app.browse.browsers import Browser
from appswitch.app.browse.profiles import BrowserDir
from appswitch.app.browse.proxy import ProxyConnection
from appswitch.control.errors import SwitchError
from appswitch.features.sandbox.launch.paths import read_text

#: Seconds for a new browser's first connection, and for a second start to pass its URL to the first and exit.
_START_TIMEOUT, _HANDOVER_TIMEOUT = 60.0, 30.0
#: Seconds after which a new browser counts as showing a file, which may need no connection.
_FILE_DELAY = 5.0
_POLL_INTERVAL = 0.1
_LAST_LINES = 3
#: Matches the start of a line of Chromium's log, and the whole lines that both browsers write even when they work.
_NOISE = re.compile(r"^.*(?:ERROR:dbus/|DBus proxy|glib warning).*|^\[\d+:\d+:\S+\]", re.MULTILINE)


def open_url(browser: Browser, directory: BrowserDir, proxy: ProxyConnection, url: str) -> None:
    """Show a URL in the copy's window. Raises SwitchError."""
    profile = directory.prepare_profile(browser.product, browser.package_folder, proxy.port)
    command = settings.command(browser, directory.record.name, str(profile), proxy.port, url)
    earlier = set(directory.browser_processes(profile))
    log = directory.browser_log(browser.product, is_first=not earlier)
    try:
        proxy.request_report()
        child = _start(command, log)
    except OSError as error:
        raise SwitchError(f"cannot start {command[0]} ({error.strerror}): check {browsers.VARIABLE}") from None
    program, started_at = os.path.basename(command[0]), time.monotonic()
    while time.monotonic() - started_at < (_HANDOVER_TIMEOUT if earlier else _START_TIMEOUT):
        time.sleep(_POLL_INTERVAL)
        code = child.poll()
        running = set(directory.browser_processes(profile))
        earlier &= running  # a browser that was closing leaves the URL to this one
        # The open windows make connections of their own, so with those a report proves nothing.
        if (code == 0) if earlier else proxy.has_report():
            return
        if code or (code == 0 and not running):
            raise SwitchError(f"{program} has exited without a window, with code {code}: {_last_lines(log)}")
        if not earlier and urls.is_file(url) and time.monotonic() - started_at >= _FILE_DELAY:
            return
    if earlier:
        raise SwitchError(
            f"{program} cannot reach its open window of {directory.record.name}, as happens without a D-Bus session: "
            f"enter {url} there, or close it first"
        )
    raise SwitchError(
        f"{program} has not used the proxy within {_START_TIMEOUT:g} seconds, so any window of it may show another "
        f"copy: close it, and see {log}"
    )


def _start(command: Sequence[str], log: Path) -> subprocess.Popen[bytes]:
    """Start a browser so that it outlasts the terminal and the worktree. Raises OSError."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    with open(log, "wb") as output:
        return subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, cwd="/", start_new_session=True
        )


def _last_lines(log: Path) -> str:
    lines = [line for line in map(str.strip, _NOISE.sub("", read_text(str(log))).splitlines()) if line]
    return " ".join(lines[-_LAST_LINES:]) or "it wrote nothing"
