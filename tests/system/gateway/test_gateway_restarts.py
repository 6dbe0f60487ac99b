"""Gateways that come late, die or are upgraded."""

import os
import signal
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from socket import SOCK_DGRAM

import pytest

from appswitch.client import Client
from support import released
from support.program import wait_until
from system.gateway.edge import GATEWAY, OUTSIDE4, Edge, await_open, echoes

pytestmark = [pytest.mark.extended, pytest.mark.starts_first]


@pytest.fixture(scope="module")
def edge(lab):
    lab.begin(g1=GATEWAY, a=())
    return lab


@contextmanager
def load(once):
    """Calls `once` before, during and after the block; gives the list of its results."""
    results, stop = [], threading.Event()

    def go_on():
        while not stop.wait(0.002):
            results.append(once())

    with ThreadPoolExecutor() as pool:
        running = pool.submit(go_on)
        try:
            wait_until(lambda: results, lambda: "the load to begin")
            yield results
            count = len(results)
            wait_until(lambda: len(results) > count + 5, lambda: "the load to go on")
        finally:
            stop.set()
        running.result()


def await_another(host, gateway):
    wait_until(lambda: host.role("gateway") not in (0, gateway), lambda: "another gateway")


@pytest.mark.parametrize(("event", "port"), [("upgrade", 443), ("supervisor", 444)])
def test_no_connection_is_cut_or_refused(edge, publish, event, port):
    server = publish(edge.a, "shop", port, options=["--egress", "gateway"])
    edge.await_word("shop", port)
    gateway = edge.g1.role("gateway")
    with edge.connect(port) as held, edge.server(OUTSIDE4, 7):
        assert held.recv(100)
        with load(lambda: (edge.word(port), server(f"outcome({OUTSIDE4!r}, 7)"))) as results:
            if event == "upgrade":
                edge.g1.cli("up", "--upgrade")
            else:
                os.kill(edge.g1.role("supervisor"), signal.SIGKILL)
            await_another(edge.g1, gateway)
        assert set(results) == {("shop", "10.78.0.1")}
        assert echoes(held)
        assert edge.g1.role("former gateway") == gateway
        edge.await_word("shop", port, kind=SOCK_DGRAM)
    wait_until(lambda: not edge.g1.role("former gateway"), lambda: "it to end with its last connection")


def test_ports_keep_their_queue_or_their_refusal_when_the_gateway_is_killed(edge, publish):
    publish(edge.a, "queued", 448, bound="0.0.0.0")
    edge.await_word("queued", 448)
    os.kill(gateway := edge.g1.role("gateway"), signal.SIGSTOP)
    with edge.connect(448) as queued:
        os.kill(gateway, signal.SIGKILL)
        assert queued.recv(100).startswith(b"queued")
    assert edge.word(448, "fd78::1") == "ECONNREFUSED"
    publish(edge.a, "queued", 448)
    edge.await_word("queued", 448, "fd78::1")


def test_open_connections_are_counted_over_former_and_killed_gateways(edge, publish):
    server = publish(edge.a, "counted", 449, options=["--egress", "gateway"])
    edge.await_word("counted", 449)
    with edge.connect(449) as old, edge.outside.call(lambda: socket.create_server((OUTSIDE4, 8))):
        server(f"held = [call({OUTSIDE4!r}, 8) for _ in range(2)]")
        await_open(edge.g1, 1, 2)
        gateway = edge.g1.role("gateway")
        edge.g1.cli("up", "--upgrade")
        await_another(edge.g1, gateway)
        with edge.connect(449):
            await_open(edge.g1, 2, 2)
            lines = Client(str(edge.g1.run_dir)).metrics().splitlines()
            assert 'appswitch_gateway_connections{direction="egress"} 2' in lines
            os.kill(edge.g1.role("gateway"), signal.SIGKILL)
            await_open(edge.g1, 1, 2)
        assert old.recv(100)
        os.kill(gateway, signal.SIGKILL)
        await_open(edge.g1, 0, 0)


@pytest.fixture
def released_edge(lab, appswitch_command, public):
    """A separate edge, whose gateway runs the previous release."""
    with closing(Edge(appswitch_command)) as edge:
        released.use(edge.g1, released.Versions(appswitch_command, public).released)
        edge.begin(g1=GATEWAY, a=())
        yield edge


def test_upgrade_from_a_released_gateway_and_its_former_one(released_edge, publish, appswitch_command):
    edge, host = released_edge, released_edge.g1
    publish(edge.a, "shop", 443)  # only connections to other hosts stay in a gateway
    edge.await_word("shop", 443)
    with edge.connect(443) as oldest:
        assert oldest.recv(100)
        gateway = host.role("gateway")
        os.kill(host.role("supervisor"), signal.SIGKILL)
        await_another(host, gateway)
        with edge.connect(443) as older:
            assert older.recv(100)
            released.use(host, appswitch_command)
            with load(lambda: edge.word(443)) as results:
                host.cli("up", "--upgrade")
            assert set(results) == {"shop"}
            assert echoes(older)
        assert host.role("former gateway") == gateway
        assert echoes(oldest)
        edge.await_word("shop", 443, kind=SOCK_DGRAM)
    wait_until(lambda: not host.role("former gateway"), lambda: "both to end with their last connections")


def test_a_gateway_that_comes_late_or_dies(edge, publish):
    publish(edge.a, "shop", 445)
    edge.await_word("shop", 445)
    edge.join("g2", *GATEWAY)
    edge.await_word("shop", 445, "10.78.0.2")
    with edge.connect(445) as own, edge.connect(445, "10.78.0.2") as others:
        assert all([own.recv(100), others.recv(100)])
        with load(lambda: edge.word(445)) as results:
            os.kill(gateway := edge.g1.role("gateway"), signal.SIGKILL)
            await_another(edge.g1, gateway)
        assert results.count("shop") >= len(results) - 1
        with pytest.raises(ConnectionResetError):
            own.recv(1)
        assert echoes(others)
        edge.g2.cli("up", "--upgrade")
        edge.g2.cli("down")
        with pytest.raises(ConnectionResetError):  # a former gateway ends with its switch
            others.recv(1)


def test_one_of_two_concurrent_claims_wins_on_all_hosts(edge, publish):
    os.kill(router := edge.a.role("router"), signal.SIGSTOP)
    try:
        first = publish(edge.a, "one", 446)
        publish(edge.g1, "two", 446)
        edge.await_word("two", 446)
    finally:
        os.kill(router, signal.SIGCONT)
    edge.await_word("one", 446)
    clash = f"one:80 (user {edge.a.mode.program_owner.uid} on host a) has the port"
    for host in (edge.a, edge.g1):
        wait_until(lambda host=host: clash in str(host.services("two")), host.describe)
    first.close()
    edge.await_word("two", 446)
