"""A connection that is closed with SO_LINGER {1, 0} is reset, even over a Unix pair."""

import subprocess

SERVER = """
import socket, struct, sys
listener = socket.create_server(("", 7000))
for line in sys.stdin:
    with listener.accept()[0] as sock:
        if line.strip() == "early":
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        sock.sendall(b"?")
        sock.recv(1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)) if "late" in line else None
"""
CLIENT = """
import socket
with socket.create_connection(("server", 7000)) as sock:
    sock.recv(1)
    sock.sendall(b"!")
    try:
        print(sock.recv(1))
    except OSError as error:
        print(type(error).__name__)
"""
ABORTING_CLIENT = """
import socket, struct
for early in (False, True):
    with socket.create_connection(("server", 7000)) as sock:
        sock.recv(1) if not early else None
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        sock.recv(1) if early else None
"""
REPORTING_SERVER = """
import socket
listener = socket.create_server(("", 7000))
for _ in range(2):
    with listener.accept()[0] as sock:
        sock.sendall(b"?")
        try:
            print(sock.recv(1), flush=True)
        except OSError as error:
            print(type(error).__name__, flush=True)
"""


def test_aborts_over_a_unix_pair_are_as_natively(switch, compare):
    compare(switch, "aborts.py", options=("--transport", "unix"))
    assert switch.ask("status")["counters"]["unix"] >= 12


def transports(switch):
    counters = switch.ask("status")["counters"]
    return counters["unix"], counters["tcp"]


def test_a_servers_aborts_are_resets_by_default(switch, python):
    """The second connection reads after it has set the option, which only TCP can handle."""
    server = switch.run([python, "-c", SERVER], name="server", stdin=subprocess.PIPE)
    server.stdin.write(b"late\nearly\n")
    server.stdin.flush()
    switch.wait_service("server", 7000)
    for _ in range(2):
        assert switch.check([python, "-c", CLIENT], status=0).stdout.strip() == "ConnectionResetError"
    assert transports(switch) == (0, 2)


def test_a_clients_aborts_are_resets_by_default(switch, python):
    server = switch.run([python, "-c", REPORTING_SERVER], name="server")
    switch.wait_service("server", 7000)
    switch.check([python, "-c", ABORTING_CLIENT], status=0)
    assert server.wait() == 0
    assert server.output().split() == ["ConnectionResetError"] * 2
    assert transports(switch) == (0, 2)
