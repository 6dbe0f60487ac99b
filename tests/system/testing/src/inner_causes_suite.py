"""A suite whose tests fail for the reasons that a report must name."""

import shlex
import socket
import sys
import time

import pytest


def server(port, address="0.0.0.0"):
    return [sys.executable, "-S", "-m", "http.server", "--bind", address, str(port)]


def test_missing_servers(appswitch):
    db = appswitch.start(server(82), name="db")
    address = socket.gethostbyname("db")
    db.kill()
    db.wait()
    appswitch.start(server(83)).stop()
    appswitch.start(server(80, "127.0.0.1"), name="private")
    appswitch.fault("private:84", refuse=True)
    for host, ports in {"private": [80, 81, 84], "db": [82], address: [82], "127.0.0.1": [80, 83]}.items():
        for port in ports:
            with pytest.raises(OSError):
                socket.create_connection((host, port))
    pytest.fail("on purpose")


@pytest.fixture(scope="session")
def request_both(appswitch_session, tmp_path_factory):
    """Return a function that makes a program and an application log a path."""
    file = tmp_path_factory.mktemp("shop") / "app.toml"
    file.write_text(f'[api]\nrun = "{shlex.join(server(90))}"\n')
    servers = [appswitch_session.start(server(90), name="web"), appswitch_session.up(file, name="shop")]

    def request(path):
        for each in servers:
            with socket.create_connection((each.name, 90)) as sock:
                sock.sendall(f"GET {path} HTTP/1.0\r\n\r\n".encode())
                while path not in each.output:
                    time.sleep(0.05)

    return request


def test_earlier(request_both):
    request_both("/earlier")


def test_current(request_both):
    request_both("/current")
    pytest.fail("on purpose")
