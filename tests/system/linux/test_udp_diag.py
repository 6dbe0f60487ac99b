"""What the kernel says of UDP sockets: nothing of it may be lost, whatever is asked meanwhile."""

import socket

import pytest

from appswitch.linux import sock_diag
from appswitch.linux.udp_diag import UdpDiag
from support.program import wait_until

LOOPBACK = b"\x7f\0\0\1"


@pytest.mark.parametrize("question", ["takes", "bound"])
def test_any_query_notices_a_destroyed_socket(question: str) -> None:
    with sock_diag.open_socket() as netlink:
        diag, ended = UdpDiag(netlink), []
        diag.on_destroyed = lambda: ended.append(True)
        diag.watch_destruction()
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            sock.bind(("127.0.0.1", 0))
            port = sock.getsockname()[1]
            assert diag.has_receiver(LOOPBACK, 9, LOOPBACK, port)
        ask = {"takes": lambda: diag.has_receiver(LOOPBACK, 9, LOOPBACK, port), "bound": diag.bound}[question]
        wait_until(lambda: ask() is not None and ended, lambda: "word of its end")
