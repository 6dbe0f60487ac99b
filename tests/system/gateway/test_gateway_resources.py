"""A gateway frees what a connection holds when its client gives up, and egress cannot use up what ingress needs."""

import errno
import os
import socket
from contextlib import ExitStack, contextmanager

import pytest

from appswitch.cluster import keys
from appswitch.linux.sockets.tcp import reset
from appswitch.model.address import pack
from appswitch.model.policy.party import Party
from appswitch.peer.header import egress
from appswitch.peer.header.connection import Sender
from appswitch.peer.header.keys import KeyRing
from support.program import DEADLINE, wait_until
from system.gateway.edge import GATEWAY, OUTSIDE4, await_open, echoes
from system.gateway.ports import real_port

pytestmark = pytest.mark.extended

LIMIT = 6


@pytest.fixture(scope="module")
def edge(lab):
    lab.begin(g1=(*GATEWAY, "--gateway-connections", str(LIMIT)), a=("--egress", "gateway"))
    return lab


@pytest.fixture
def dial(edge):
    """Asks the gateway for a port of the outside machine, as a worker does. Returns the socket."""
    ring = KeyRing([keys.derive(edge.secret(), keys.HEADER)])
    far = pack(OUTSIDE4)
    party = Party("x", far, uid=0, user="root", host="a")

    def start(port, mode=egress.BLOCKING):
        place = real_port(edge.g1)  # it changes when the gateway restarts
        sock = stack.enter_context(edge.a.namespace.call(lambda: socket.create_connection(place.address, DEADLINE)))
        header = Sender(os.urandom).write(ring, egress.row(place, far, port), far, 1, far, port, (), party)
        sock.sendall(header + mode)
        return sock

    with ExitStack() as stack:
        yield start


def reply(sock):
    return sock.recv(2, socket.MSG_WAITALL)[0]


def outcome(sock):
    code = reply(sock)
    return reply(sock) if code == egress.ACKNOWLEDGED else code


@contextmanager
def dropping(namespace, rule):
    namespace.drop(rule)
    try:
        yield
    finally:
        namespace.pass_all()


def is_dialing(edge):
    return bool(edge.g1.namespace.do("ss", "-Htn", "state", "syn-sent"))


@pytest.mark.parametrize("give_up", [socket.socket.close, reset], ids=["close", "reset"])
def test_the_connect_to_a_destination_ends_with_its_client(edge, dial, give_up):
    with dropping(edge.outside, "tcp dport 9"):
        sock = dial(9)
        assert reply(sock) == egress.ACKNOWLEDGED
        await_open(edge.g1, 0, 1)
        give_up(sock)
        await_open(edge.g1, 0, 0)
        assert not is_dialing(edge)


def test_a_recovered_destination_is_reached_immediately(edge, dial):
    with edge.server(OUTSIDE4, 10):
        with dropping(edge.outside, "tcp dport 10"):
            assert outcome(dial(10, egress.NONBLOCKING)) == errno.ETIMEDOUT
        assert outcome(dial(10, egress.NONBLOCKING)) == 0


def test_a_hurried_client_may_half_close_before_the_destination_has_answered(edge, dial):
    with edge.server(OUTSIDE4, 11):
        assert outcome(dial(11, egress.NONBLOCKING)) == 0
        with dropping(edge.outside, "tcp dport 11 tcp flags == syn"):
            sock = dial(11, egress.NONBLOCKING)
            assert outcome(sock) == 0
            sock.shutdown(socket.SHUT_WR)
        assert sock.recv(100) == b"10.78.0.1"


@contextmanager
def silent_instance(edge, publish, port):
    publish(edge.a, f"silent{port}", port, "late")
    edge.await_word("late", port)
    real = next(row["address"] for row in edge.g1.services(f"silent{port}") if row["protocol"] == "tcp")
    await_open(edge.g1, 0, 0)
    with dropping(edge.a.namespace, f"tcp dport {real.rpartition(':')[2]} tcp flags == syn"):
        yield


@pytest.mark.parametrize(("sent", "port"), [(b"", 443), (b"request", 444)])
def test_the_connect_to_an_instance_ends_with_its_clients_reset(edge, publish, sent, port):
    with silent_instance(edge, publish, port):
        timeouts = edge.g1.counters()["passed_over"]
        (sock := edge.connect(port)).sendall(sent)
        await_open(edge.g1, 1, 0)
        reset(sock)
        await_open(edge.g1, 0, 0)
        assert not is_dialing(edge)
        assert edge.g1.counters()["passed_over"] == timeouts


def test_a_client_may_half_close_before_the_instance_has_answered(edge, publish):
    with silent_instance(edge, publish, 445):
        (sock := edge.connect(445)).sendall(b" request")
        sock.shutdown(socket.SHUT_WR)
        wait_until(edge.a.namespace.dropped, lambda: "the gateway's SYN")
    with sock, sock.makefile("rb") as answer:
        assert answer.read().endswith(b" request")


@pytest.mark.not_in("restart", reason="its set-up uses a real port, which a restart changes")
def test_egress_at_its_limit_neither_evicts_nor_refuses_clients_from_outside(edge, publish, actor_on, dial):
    quiet = actor_on(edge.a, "quiet", options=["--expose", "446:80", "--at", "gateways"])
    quiet("listener = listen(80)")
    publish(edge.a, "shop", 447)
    edge.await_word("shop", 447)
    wait_until(lambda: ":446 " in edge.g1.namespace.do("ss", "-ltn"), lambda: "the port")
    with edge.connect(446) as silent, dropping(edge.outside, "tcp dport 9"):
        await_open(edge.g1, 1, 0)
        assert [reply(dial(9)) for _ in range(LIMIT + 1)] == [egress.ACKNOWLEDGED] * LIMIT + [errno.ENOBUFS]
        with edge.connect(447) as sock:
            assert sock.recv(100)
            assert echoes(sock)
        quiet("take(listener)[0].send(b'!')")
        assert silent.recv(1) == b"!"


def test_egress_leaves_descriptors_for_ingress(edge, publish, appswitch_command):
    """In a cluster of its own, whose gateway has few."""
    host, descriptors = edge.g2, 600
    words = ["prlimit", f"--nofile={descriptors}", str(appswitch_command(host.mode.switch_owner)), "up"]
    options = ["--node-interface", "eth0", "--node-name", "g2", *GATEWAY]
    assert host.start([*words, *options], "up", host.mode.switch_owner).wait() == 0
    edge.b.up("--join", host.token(), "--egress", "gateway")
    edge.await_gateways(edge.b, 1)
    program = publish(edge.b, "shop", 448)
    edge.await_word("shop", 448, "10.78.0.2")
    address = real_port(host).address
    with ExitStack() as stack, edge.server(OUTSIDE4, 7, socket.SOCK_DGRAM):
        stack.enter_context(edge.outside.call(lambda: socket.create_server((OUTSIDE4, 8), backlog=1024)))
        program(f"held = [outcome_of(lambda: call({OUTSIDE4!r}, 8)) for _ in range(150)]")
        program(f"[by_udp({OUTSIDE4!r}, 7) for _ in range(300)]")
        edge.b.namespace.call(  # these wait for their headers
            lambda: [stack.enter_context(socket.create_connection(address)) for _ in range(descriptors)]
        )
        for _ in range(40):
            assert stack.enter_context(edge.connect(448, "10.78.0.2")).recv(100).startswith(b"shop")
    assert "cannot accept" not in host.describe()
