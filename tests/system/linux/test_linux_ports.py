"""Binding to a port of a range."""

import errno
import socket
from contextlib import ExitStack

import pytest

from appswitch.linux.sockets.ports import bind_in


def test_each_port_of_a_range_is_found() -> None:
    with ExitStack() as stack:
        made = [stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) for _ in range(5)]
        # An address of loopback that nobody else uses.
        for sock in made[:4]:
            bind_in(sock, "127.83.12.7", (40000, 40003))
        assert {sock.getsockname()[1] for sock in made[:4]} == {40000, 40001, 40002, 40003}
        with pytest.raises(OSError) as caught:
            bind_in(made[4], "127.83.12.7", (40000, 40003))
        assert caught.value.errno == errno.EADDRINUSE
        bind_in(made[4], "127.83.12.7", None)
        assert made[4].getsockname()[1] not in range(40000, 40004)
