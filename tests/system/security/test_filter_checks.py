"""Which options the filter traps, and what it lets pass."""

import socket

import pytest

from appswitch.linux.arch import NUMBERS
from appswitch.linux.bpf.classic import ALLOW, NOTIFY
from system.security.filters import run


@pytest.mark.parametrize("call", ["setsockopt", "getsockopt"])
def test_options_that_a_unix_socket_lacks_are_trapped_at_each_level(call: str) -> None:
    for level, option, answer in (
        (socket.SOL_SOCKET, socket.SO_REUSEPORT, NOTIFY),
        (socket.SOL_SOCKET, socket.SO_TYPE, ALLOW),
        (socket.IPPROTO_TCP, socket.TCP_NODELAY, NOTIFY),
        (socket.IPPROTO_IP, socket.IP_TOS, NOTIFY),
        (socket.IPPROTO_IP, 8, ALLOW),  # IP_PKTINFO
        (socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, NOTIFY),
        (socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, ALLOW),
        (socket.IPPROTO_UDP, 1, ALLOW),
    ):
        assert run(NUMBERS[call], 3, level, option) == answer, (level, option)


@pytest.mark.parametrize("call", ["sendto", "sendmsg", "sendmmsg"])
def test_sending_is_allowed_wherever_the_data_lies(call: str) -> None:
    for address in (0, 0xFFFFFFFF):
        assert run(NUMBERS[call], 3, address) == ALLOW
