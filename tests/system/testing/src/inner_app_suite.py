"""Applications under --appswitch."""

import socket
import sys
from pathlib import Path

import pytest

from appswitch.testing import Network, NotReadyError


def test_parts_can_share_the_tests_localhost(appswitch: Network, tmp_path: Path) -> None:
    server = [sys.executable, "-S", str(Path(__file__).with_name("echo_server.py")), "8100", "web"]
    (tmp_path / "app.toml").write_text(f"[web]\nrun = {server}\nready = 8100\n")
    appswitch.up(tmp_path, name="tests")
    with socket.create_connection(("localhost", 8100), 30) as sock:
        assert sock.recv(100) == b"web"


def test_parts_reach_nothing_outside(appswitch: Network, tmp_path: Path) -> None:
    client = [sys.executable, "-S", "-c", "import socket; socket.create_connection(('192.0.2.2', 9), 30)"]
    (tmp_path / "app.toml").write_text(f"[fetch]\nonce = {client}\n")
    with pytest.raises(NotReadyError, match="PermissionError"):
        appswitch.up(tmp_path, name="fetcher")
