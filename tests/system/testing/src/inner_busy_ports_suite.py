"""Applications under --appswitch, while servers of the machine have all these ports but FREE."""

import os
import socket
import sys
from pathlib import Path
from urllib.request import urlopen

import pytest

from appswitch.testing import Network

OPENED, EXPOSED, OTHER, FREE = (int(os.environ[f"{name}_PORT"]) for name in ("OPENED", "EXPOSED", "OTHER", "FREE"))
OUTSIDE = os.environ["OUTSIDE"]
SERVER = f"{sys.executable} -S -m http.server {OPENED}"

pytestmark = pytest.mark.appswitch(host_ports=["all"], allow=[f"{OUTSIDE}:{FREE}"])


def listing(host: str, port: int) -> str:
    with urlopen(f"http://{host}:{port}", timeout=30) as response:
        return response.read().decode()


def assert_refused(port: int) -> None:
    socket.create_connection(("127.0.0.1", OTHER), 30).close()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", port), 30)


def test_a_procfile(appswitch: Network, tmp_path: Path) -> None:
    (tmp_path / "Procfile").write_text(f"web: {SERVER}\n")
    appswitch.up(tmp_path, name="shop", env=os.environ | {"PORT": str(OPENED)})
    assert_refused(OPENED)
    assert "Procfile" in listing("shop.localhost", OPENED)


def test_open_and_expose(appswitch: Network, tmp_path: Path) -> None:
    exposed = [f"{EXPOSED}:{OPENED}", f"{FREE}:{OPENED}"]
    (tmp_path / "app.toml").write_text(f"[web]\nrun = '{SERVER}'\nopen = {OPENED}\nexpose = {exposed}\n")
    app = appswitch.up(tmp_path, name="tests")
    assert "app.toml" in listing("localhost", OPENED)
    assert "app.toml" in listing("tests.localhost", OPENED)
    assert "app.toml" in listing(OUTSIDE, FREE)
    assert_refused(EXPOSED)
    assert f"port {EXPOSED} of this host is in use" in app.output
