"""What the listings look like in a terminal of 80 columns, with the usual name of a worktree."""

import os
import termios
from contextlib import suppress

import pytest

from support.program import wait_until
from system.app.fixtures import folder_on, own_host

pytestmark = pytest.mark.extended

__all__ = ["folder_on", "own_host"]

COPY, LINK = "fix-login-redirect.store", "http://fix-login-redirect-store.localhost:8000"
PARTS = """
    [web]
    run = "PYTHON -m http.server -b 127.0.0.1 8000"
    health = "cmd:curl -so /dev/null 127.0.0.1:8000"
    health-interval = "0.2s"
    open = 8000
"""


def test_listings_fit_and_health_checks_take_one_row(folder_on, own_host, python, appswitch_command):
    store = folder_on(own_host, "store", PARTS.replace("PYTHON", str(python)))

    def shown(start) -> str:
        ours, terminal = os.openpty()
        termios.tcsetwinsize(terminal, (40, 80))
        with open(ours, "rb", buffering=0) as screen:
            with open(terminal, "wb"):
                assert start(env={"NO_COLOR": "1"}, stdout=terminal).wait() == 0
            output = b""
            with suppress(OSError):  # the terminal has no writer left
                while chunk := screen.read(4096):
                    output += chunk
        text = output.decode().replace("\r", "")
        assert max(map(len, text.splitlines())) <= 80, text
        assert "-" not in map(str.strip, text.splitlines()), text
        return text

    store.app("up", "-d", "--as", COPY)
    try:
        wait_until(lambda: len(own_host.cli("flows", "--verdict", "allowed", "-o", "json")) > 2, own_host.describe)
        for options in (["--as", COPY], ["--all"]):
            assert LINK in shown(lambda options=options, **streams: store.start("ps", *options, **streams)).split()
        user = own_host.mode.program_owner
        command = [str(appswitch_command(user)), "flows", "--verdict", "allowed"]
        header, *lines = shown(lambda **streams: own_host.start(command, "flows", user, **streams)).splitlines()
        [row] = (line for line in lines if not line.startswith(" "))  # the others continue its long cells
        cells = dict(zip(header.split(), row.split(), strict=True))
        assert (cells["PORT"], int(cells["COUNT"]) > 2) == ("8000/tcp", True)
    finally:
        store.app("down", "--as", COPY)
