"""What the kernel says of UDP sockets: nothing of it may be lost, whatever is asked meanwhile."""

import errno
import os
import socket
from unittest.mock import Mock

import pytest

from appswitch.linux.sockets import sock_diag
from appswitch.linux.sockets.udp_diag import UdpDiag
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


def failing(*codes: int) -> Mock:
    """A socket whose reads fail with these errors. One more read fails the test."""
    return Mock(
        recv=Mock(side_effect=[*(OSError(code, os.strerror(code)) for code in codes), AssertionError("retried")])
    )


@pytest.mark.parametrize("codes", [[errno.EBADF], [errno.EAGAIN, errno.EBADF]], ids=["notifications", "replies"])
def test_a_lasting_error_is_raised_and_not_retried(codes: list[int]) -> None:
    with pytest.raises(OSError, match=os.strerror(errno.EBADF)):
        UdpDiag(failing(*codes)).bound()


def test_an_overflow_counts_as_a_notification() -> None:
    diag = UdpDiag(failing(errno.ENOBUFS, errno.EAGAIN, errno.ENOBUFS, errno.EAGAIN))
    diag.on_destroyed = Mock()
    assert diag.has_receiver(LOOPBACK, 9, LOOPBACK, 9)
    assert diag.on_destroyed.call_count == 2
