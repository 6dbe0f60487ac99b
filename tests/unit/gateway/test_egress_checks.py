"""What an egress gateway refuses although a member of the cluster asks for it. The gateway runs in this process."""

import errno
import os
import resource
import select
import socket
from contextlib import closing
from unittest.mock import Mock

import pytest

from appswitch.gateway import egress as tcp
from appswitch.gateway import egress_datagrams as udp
from appswitch.gateway.context import Context
from appswitch.gateway.egress_policy import EgressPolicy
from appswitch.model.address import LOOPBACK4, pack
from appswitch.model.cluster.gateway import RESOLVER, GatewaySettings
from appswitch.model.cluster.node import LocalNode
from appswitch.model.policy.party import Party, outsider
from appswitch.model.secure.reservation import Reservation
from appswitch.model.service import TCP
from appswitch.peer.header import egress
from appswitch.peer.header.connection import Sender
from appswitch.peer.header.datagram import NOBODY
from appswitch.table.store import Table
from appswitch.table.telemetry import counters
from support.program import DEADLINE, wait_until
from unit.header.datagrams import GOOD

PROGRAM = Party("client", pack("100.64.0.2"), (), os.geteuid(), "ann", "a")
#: The real policy would deny the tests' servers, because they are on the gateway's own host.
ALLOW_ALL = Mock(own_addresses=(), denial=lambda *_: None)
RELAY = ("127.0.0.1", 1)
LIMIT = 2


@pytest.fixture
def context(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(resource, "setrlimit", lambda *_: None)
    (tmp_path / "state").mkdir()
    with closing(Table(str(tmp_path / "table"))) as table:
        made = Context(GatewaySettings(egress=True, connections=LIMIT), table, counters.Counters("counters"))
        made.hosts.join(LocalNode("g1", "127.0.0.1", keys=(bytes(32),)))
        with closing(made.loop):
            yield made


def counted():
    return {name: count for name, count in counters.read("counters").items() if count}


def no_descriptor(*_):
    raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))


class Member:
    """Another host's connection to the gateway. It asks for a port that refuses connections."""

    def __init__(self, context, endpoint, sock, port):
        self._context, self.sock = context, sock
        self._row = egress.row(endpoint, LOOPBACK4, port)

    def send_header(self, party=PROGRAM, mode=egress.BLOCKING):
        row, ring = self._row, self._context.hosts.ring
        self.sock.sendall(Sender(os.urandom).write(ring, row, LOOPBACK4, 1, row.vip, row.port, (), party) + mode)

    def run_gateway_until(self, condition):
        wait_until(lambda: not self._context.loop.turn(0) and condition(), lambda: f"the gateway: {counted()}")

    def result(self):
        """Return the errno of the gateway's final reply, or ECONNRESET if it has reset the connection."""
        self.run_gateway_until(lambda: select.select([self.sock], [], [], 0)[0])
        try:
            code = self.sock.recv(2)[0]
        except ConnectionResetError:
            return errno.ECONNRESET
        return self.result() if code == egress.ACKNOWLEDGED else code


@pytest.fixture
def member(context):
    gateway = tcp.Egress(context, Mock(inherited={}), ALLOW_ALL, pytest.fail)
    gateway.reconcile()
    with socket.socket() as refusing, socket.create_connection(gateway.endpoint.address, DEADLINE) as sock:
        refusing.bind(("127.0.0.1", 0))
        yield Member(context, gateway.endpoint, sock, refusing.getsockname()[1])
    gateway.hand_over()


def test_the_byte_after_the_header_is_awaited(context, member):
    member.send_header(mode=b"")
    member.run_gateway_until(lambda: counted() or any(each.received for each in context.egress.headers.waiting))
    assert counted() == {}
    member.sock.sendall(egress.BLOCKING)
    assert member.result() == errno.ECONNREFUSED


def test_only_a_program_may_go_out(member):
    member.send_header(outsider(pack("192.0.2.1")))
    assert (member.result(), counted()) == (errno.ECONNRESET, {"header_malformed": 1})


def test_a_gateway_that_has_left_the_cluster_serves_nobody(context, member):
    member.send_header()
    context.hosts.join(LocalNode())
    assert (member.result(), counted()) == (errno.ECONNRESET, {"header_stale": 1})


def test_a_client_learns_that_the_gateway_has_no_descriptor_left(member, monkeypatch):
    monkeypatch.setattr(tcp, "outbound_socket", no_descriptor)
    member.send_header()
    assert member.result() == errno.EMFILE


def test_unused_and_reserved_virtual_ips_are_not_outside(context):
    policy = EgressPolicy(context, "100.64.0.0/10")
    context.table.reservations.write({Reservation("absent", "db", pack("192.0.2.2")): True})
    assert policy.denial(PROGRAM, pack("192.0.2.1"), 80, TCP) is None
    assert "absent" in policy.denial(PROGRAM, pack("192.0.2.2"), 80, TCP)
    assert "--outside-address" in policy.denial(PROGRAM, pack("100.64.9.9"), 80, TCP)


def test_the_gateway_outlives_an_internal_error(context):
    context.loop.call_later(0, Mock(side_effect=KeyError))
    context.loop.turn(DEADLINE)
    assert counted() == {counters.INTERNAL_ERRORS: 1}


@pytest.fixture
def relays():
    return Mock()


@pytest.fixture
def datagrams(context, relays, monkeypatch):
    monkeypatch.setattr(udp, "Forwarder", Mock())
    monkeypatch.setattr(udp, "SocketQueries", Mock())
    made = udp.EgressDatagrams(context, relays, Mock(take=lambda _: None), ALLOW_ALL, None)
    yield made
    made.hand_over()


@pytest.fixture
def to_server():
    """Return a program's datagram to a server that never answers."""
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        yield GOOD._replace(destination=LOOPBACK4, port=server.getsockname()[1], party=PROGRAM)


def test_the_least_recently_used_conversation_ends_at_the_limit(datagrams, to_server):
    for port in (1, 2, 1, 3, 1):
        datagrams.on_datagram(to_server._replace(source_port=port), RELAY)
    assert (counted()["gateway_out"], counted()["udp_evicted_unconfirmed"]) == (3, 1)


def test_a_datagram_is_refused_if_no_socket_can_be_opened(datagrams, relays, to_server, monkeypatch):
    monkeypatch.setattr(udp, "outbound_socket", no_descriptor)
    datagrams.on_datagram(to_server, RELAY)
    assert relays.send.call_args.kwargs == {"kind": NOBODY}


def test_only_dns_queries_reach_the_gateways_resolvers(context, datagrams):
    query = b"id\1\0\0\1" + bytes(6) + b"\4test\0\0\1\0\1"
    for payload in (query[:-1], query):
        datagrams.on_datagram(GOOD._replace(destination=RESOLVER, payload=payload), RELAY)
    context.loop.turn(0)
    assert [call.args[0] for call in udp.Forwarder().submit.call_args_list] == [query]
