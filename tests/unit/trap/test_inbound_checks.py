"""The connections that a worker resets in states which a running switch has only briefly."""

import os
import select
import socket
from dataclasses import replace
from unittest.mock import Mock

import pytest

from appswitch.linux.sockets import tcp
from appswitch.model.address import LOOPBACK4
from appswitch.model.states import DOWN
from appswitch.peer import handoff
from appswitch.peer.header.connection import Sender
from appswitch.table.connections.ends import INGRESS, REMOTE
from appswitch.trap import memory
from appswitch.trap.inbound import arrivals, successors
from support.program import DEADLINE
from unit.header.datagrams import RING
from unit.header.identities import CLIENT, CLIENT_PARTY, row

pytestmark = pytest.mark.security

SOURCE = ("127.0.0.1", 4000)


@pytest.fixture
def connection():
    """Return the client's socket, and the one that the worker has accepted."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = socket.create_connection(listener.getsockname(), DEADLINE)
        with client, listener.accept()[0] as accepted:
            yield client, accepted


def assert_reset(client, accepted):
    assert accepted.fileno() == -1
    with pytest.raises(ConnectionResetError):
        client.recv(1)


def test_no_header_is_awaited_while_memory_is_low(connection, monkeypatch):
    monkeypatch.setattr(memory, "monitor", Mock(is_low=lambda: True))
    arrivals.Arrivals(Mock()).admit(Mock(), Mock(), connection[1], SOURCE)
    assert_reset(*connection)


def test_a_valid_header_is_refused_once_replays_can_no_longer_be_detected(connection, monkeypatch):
    monkeypatch.setattr(memory, "monitor", Mock(is_low=lambda: False))
    client, accepted = connection
    worker, closed = Mock(hosts=Mock(ring=RING), programs={}), Mock(row=replace(row(), state=DOWN), real_port_fd=-1)
    client.sendall(Sender(os.urandom).write(RING, row(), CLIENT, 1, row().vip, 80, (), CLIENT_PARTY))
    accepted.recv(1, socket.MSG_PEEK)
    arrivals.Arrivals(Mock()).admit(worker, closed, accepted, SOURCE)
    assert_reset(client, accepted)
    worker.counters.add.assert_called_once_with("strangers")


def test_a_successor_gets_only_the_clients_that_could_reach_it_themselves():
    def is_reachable(kind, **changes):
        worker, closed = Mock(), Mock(row=row(), program=row().program)
        worker.table.program.return_value = None  # so nothing shows that it has published the port
        successor = replace(row(), program=row().program + 1, **changes)
        return successors._is_reachable(
            worker, closed, successor, handoff.ConnectionAddresses(kind, CLIENT, 1, row().vip, 80)
        )

    assert is_reachable(REMOTE)
    assert not is_reachable(REMOTE, bound=LOOPBACK4)
    assert not is_reachable(INGRESS)


def test_a_stranger_who_connects_first_does_not_become_half_of_a_pair(monkeypatch):
    def listen_and_connect(acceptor, listen=socket.socket.listen):
        listen(acceptor)
        stranger.connect(acceptor.getsockname())
        select.select([acceptor], [], [], DEADLINE)

    monkeypatch.setattr(socket.socket, "listen", listen_and_connect)
    with socket.socket() as stranger, pytest.raises(OSError, match="in use"):
        tcp.loopback_pair()


def test_a_header_that_was_sent_in_part_fails_the_connect():
    with pytest.raises(OSError, match="no room for the header"):
        tcp.send_header(Mock(send=lambda data, _: len(data) - 1), b"header")
