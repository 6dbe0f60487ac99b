"""A background connect is judged again at each point where the program could get the connection."""

import errno
import os
import select
import socket
from contextlib import closing
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from appswitch.linux.sockets import placeholder, tcp
from appswitch.model.address import pack
from appswitch.table.connections.ends import REMOTE, SocketRecord
from appswitch.trap.inspection.socket_finder import SocketFinder
from appswitch.trap.transports.background import BackgroundConnect
from support.program import DEADLINE

ADDRESS = pack("192.0.2.1"), 80


@pytest.fixture
def pending():
    """Yields a connect whose placeholder this process holds, the worker's real socket, and that socket's server."""
    real, server = tcp.loopback_pair()
    with real, server, socket.socket() as sock:
        server.settimeout(DEADLINE)
        sock.setblocking(False)
        placeholder.begin(sock, peer := placeholder.new_peer())
        finder = SocketFinder(0, os.fstat(sock.fileno()).st_ino, (os.getpid(), sock.fileno()))
        end = SocketRecord(1, 1, REMOTE, socket.AF_INET, server=False, local=ADDRESS, peer=ADDRESS)
        connect = BackgroundConnect(MagicMock(background={}), MagicMock(), end, finder, sock.getsockname()[1], peer)
        with closing(connect):
            yield SimpleNamespace(connect=connect, real=real, server=server, attempt=MagicMock(sock=sock))


def make_ready(pending):
    pending.connect.succeed(pending.real)
    assert select.select([], [pending.attempt.sock], [], DEADLINE)[1]


def assert_server_is_reset(pending):
    assert pending.real.fileno() == -1
    with pytest.raises(ConnectionResetError):
        pending.server.recv(1)


def test_a_denial_during_the_handshake_fails_the_connect(pending):
    pending.connect.veto = lambda: errno.EACCES
    pending.connect.succeed(pending.real)
    assert_server_is_reset(pending)
    assert pending.connect.pending_error(pending.attempt) == errno.EACCES


def test_a_denial_before_the_program_asks_withholds_the_socket(pending):
    make_ready(pending)
    pending.connect.veto = lambda: errno.EACCES
    assert pending.connect.pending_error(pending.attempt) == errno.EACCES
    assert_server_is_reset(pending)


def test_a_denial_before_the_program_writes_forwards_nothing(pending):
    make_ready(pending)
    pending.connect.veto = lambda: errno.EACCES
    pending.attempt.sock.send(b"request")
    pending.connect.splice()
    assert not pending.connect.worker.splices.send.called
    assert_server_is_reset(pending)
