"""Which sockets exist, as the kernel tells, on a socket that somebody else has asked on before."""

import socket
import struct
from collections.abc import Iterator

import pytest

from appswitch.linux.network import netlink_frames
from appswitch.linux.sockets import sock_diag

SO_COOKIE = 57
MANY = 800
"""Sockets whose list does not fit into one read."""


@pytest.fixture
def listeners() -> Iterator[set[int]]:
    made = [socket.socket() for _ in range(MANY)]
    try:
        for sock in made:
            sock.bind(("127.0.0.1", 0))
            sock.listen(1)
        yield {struct.unpack("=Q", sock.getsockopt(socket.SOL_SOCKET, SO_COOKIE, 8))[0] for sock in made}
    finally:
        for sock in made:
            sock.close()


def begin(netlink: socket.socket) -> None:
    """Ask as one does who dies before the whole answer is read."""
    request = sock_diag._INET_REQUEST.pack(
        socket.AF_INET, socket.IPPROTO_TCP, 0, 0, sock_diag.LISTEN, bytes(40) + b"\xff" * 8
    )
    netlink.send(netlink_frames.pack(sock_diag._SOCK_DIAG_BY_FAMILY, netlink_frames.DUMP, request, 1))


def test_all_sockets_are_listed(listeners: set[int]) -> None:
    with sock_diag.open_socket() as netlink:
        assert listeners <= sock_diag.tcp_cookies(netlink)
        assert listeners <= sock_diag.tcp_cookies(netlink, sock_diag.LISTEN)
        assert not listeners & sock_diag.tcp_cookies(netlink, 1 << 1)


@pytest.mark.parametrize("reads", [0, 1])
def test_all_sockets_are_listed_after_another_reader_died_mid_query(listeners: set[int], reads: int) -> None:
    with sock_diag.open_socket() as netlink:
        begin(netlink)
        for _ in range(reads):
            netlink.recv(1 << 16)
        assert listeners <= sock_diag.tcp_cookies(netlink)
