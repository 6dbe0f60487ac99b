"""The rules that admit only AppSwitch's ports, loaded for the loopback device of a namespace."""

import socket

import pytest

from appswitch.linux.firewall import tunnel_rules
from support.hosts import PATIENCE
from support.needs import need

pytestmark = pytest.mark.slow

ADDRESS, OWN, FOREIGN, LOW, CLIENT = "127.0.0.1", 40001, 40002, 22, 50000


def test_only_own_ports_are_open_and_a_client_may_reuse_its_port(hosts):
    namespace = hosts(1)[0].namespace
    rules = tunnel_rules.script(
        "lo", "127.0.0.0/8", ADDRESS, 7943, tunnel_rules.AdmittedPorts(7942, ((40000, 41000),), ())
    )
    namespace.do(need("nft"), "-f", "-", text=rules)

    def exchange(bound, port):
        with socket.create_server((bound, port)) as listener, socket.socket() as sock:
            sock.settimeout(PATIENCE)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.bind((ADDRESS, CLIENT))
            sock.connect((ADDRESS, port))
            listener.accept()[0].close()  # the side that closes first keeps a socket in TIME_WAIT
            assert sock.recv(1) == b""

    for bound, port in (("", FOREIGN), (ADDRESS, LOW)):
        with pytest.raises(ConnectionRefusedError):
            namespace.call(lambda bound=bound, port=port: exchange(bound, port))
    for _ in range(2):
        namespace.call(lambda: exchange(ADDRESS, OWN))
