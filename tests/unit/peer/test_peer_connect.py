"""The start of a connect to another host."""

import socket

import pytest

from appswitch.linux.sockets import tcp


def test_a_connect_that_fails_at_once_is_not_taken_for_a_pending_one():
    with socket.create_server(("127.0.0.1", 0)) as listener, pytest.raises(OSError, match="connect"):
        tcp.connect(listener, listener.getsockname())
