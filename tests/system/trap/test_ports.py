"""Ports that are chosen for a program: from its own range, and none that another of its virtual IP serves."""

import pytest

from support import modes, needs
from support.switch import Switch

from .conftest import VIP

SERVER = """
import socket
kept = [socket.create_server(("", port)) for port in range(40001, 40009)]
print("ready", flush=True)
kept[0].accept()
"""
CHOOSES = """
import errno, socket, struct
def bound():
    sock = socket.socket()
    sock.setsockopt(socket.IPPROTO_IP, 51, struct.pack("=HH", 40000, 40009))  # IP_LOCAL_PORT_RANGE
    try:
        sock.bind(("", 0))
    except OSError as error:
        return errno.errorcode[error.errno]
    return sock
first = bound()
first.listen()
second = bound()
print(sorted(sock.getsockname()[1] for sock in (first, second)), bound())
"""


@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)
def test_a_port_that_another_program_of_the_address_serves_is_not_given(switch: Switch, python: str) -> None:
    server = switch.run([python, "-c", SERVER], ip=VIP)
    server.wait_output("ready")
    assert switch.check([python, "-c", CHOOSES], ip=VIP).stdout == "[40000, 40009] EADDRINUSE\n"


NARROW = """
echo 50000 50009 > /proc/sys/net/ipv4/ip_local_port_range
exec "$0" -c 'import socket
socks = [socket.socket() for _ in range(10)]
for sock in socks:
    sock.bind(("", 0))
print(sorted(sock.getsockname()[1] for sock in socks) == list(range(50000, 50010)))'
"""


@pytest.mark.skipif(modes.MYSELF.uid != 0, reason="only root's programs can set it")
@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)
def test_a_range_that_the_program_sets_holds(switch: Switch, python: str) -> None:
    needs.writable_sysctls()
    assert switch.check(["sh", "-c", NARROW, python]).stdout == "True\n"
