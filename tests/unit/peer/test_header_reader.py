"""The header reader on socket pairs, with the test as its event loop."""

import socket
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from appswitch.model.address import pack
from appswitch.peer.header import balancer, proxy2
from appswitch.peer.header_reader import HeaderReader, Inbound

pytestmark = pytest.mark.security

CLIENT = pack("192.0.2.1"), 1234
HEADERS = [b"PROXY TCP4 192.0.2.1 192.0.2.2 1234 80\r\n", proxy2.encode(*CLIENT, pack("192.0.2.2"), 80, b"")]


class Connection:
    def __init__(self, stack, reader, data, group):
        self.client, self.server = map(stack.enter_context, socket.socketpair())
        self.seen = []
        self.counters = SimpleNamespace(add=self.seen.append)
        self.client.send(data)
        reader.read(Inbound(self, self.server, balancer.read, self.seen.append, lambda refused: None, group))

    def wait(self, sock, events, ready, timeout, expired):
        self.ready, self.expired = ready, expired
        return lambda: self.seen.append("stopped")


@pytest.fixture
def arrive():
    reader = HeaderReader(limit=3, group_limit=2)
    with ExitStack() as stack:
        yield lambda data=b"", group=0: Connection(stack, reader, data, group)


@pytest.mark.parametrize("header", HEADERS, ids=["text", "binary"])
def test_the_payload_stays_in_the_socket_wherever_the_header_is_split(arrive, header):
    for at in range(len(header)):
        connection = arrive(header[:at])
        connection.ready()  # a spurious event
        connection.client.send(header[at:] + b"payload")
        connection.ready()
        assert connection.seen == ["stopped", CLIENT]
        assert connection.server.recv(100, socket.MSG_DONTWAIT) == b"payload"


def test_a_header_that_is_wrong_cut_short_or_late_is_counted_and_closed(arrive):
    wrong, short, late = connections = [arrive(data) for data in (b"PROXY x\r\n", b"PRO", b"PRO")]
    short.client.close()
    short.ready()
    late.expired()
    assert wrong.seen == ["header_malformed"]
    assert short.seen == ["stopped", "header_missing"]
    assert late.seen == ["stopped", "header_timeout"]
    assert all(each.server.fileno() < 0 for each in connections)


@pytest.mark.parametrize(("groups", "evicted"), [([1, 2, 2, 2], 1), ([1, 2, 3, 4], 0)])
def test_at_a_limit_the_oldest_is_evicted(arrive, groups, evicted):
    connections = [arrive(group=group) for group in groups]
    assert [each for each in connections if each.seen] == [connections[evicted]]
