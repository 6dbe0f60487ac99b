"""Finds a free port of the host, and connects to it as an outside client."""

import errno
import socket
import subprocess

import pytest

from support import modes
from support.needs import need
from support.ports import quiet_ports
from support.program import DEADLINE, wait_until
from support.switch import Switch

one_mode = pytest.mark.parametrize("mode", modes.possible()[-1:], ids=str)


@pytest.fixture
def port() -> int:
    """A port of the host that is free, and that the kernel gives nobody by itself."""
    return next(found for found in quiet_ports() if bind("0.0.0.0", found) is None and bind("::", found) is None)


def bind(address: str, port: int) -> str | None:
    """The error that somebody else's server meets there; None: it can have the port."""
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as sock:
        if ":" in address:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            sock.bind((address, port))
            sock.listen()
        except OSError as error:
            return errno.errorcode[error.errno or 0]
    return None


def come(port: int, host: str = "127.0.0.1") -> socket.socket:
    """A client of the host's, connected."""
    return socket.create_connection((host, port), timeout=DEADLINE)


def listening(port: int) -> list[str]:
    """Where ss(8) of the host sees that somebody listens at a port."""
    command = [need("ss"), "-Hltn", f"sport = :{port}"]
    lines = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    return sorted(line.split()[3] for line in lines)


def published(switch: Switch, who: str) -> list[list[str]]:
    return [row["published"] for row in switch.services(who)]


def until_free(port: int) -> None:
    """The switch hears of a program's end by an event, in a moment."""
    wait_until(lambda: bind("0.0.0.0", port) is None, lambda: f"port {port} to be free")


def refused(switch: Switch, *options: str, name: str | None = "other") -> str:
    """The sentence of a `run` that comes to nothing."""
    done = switch.check(["true"], name=name, options=options, status=125)
    assert done.stderr.startswith("appswitch: ")
    assert done.stderr.count("\n") == 1
    return done.stderr
