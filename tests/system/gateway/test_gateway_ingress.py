"""Clients from outside come in by gateways."""

import errno
import os
import signal
import socket
from contextlib import ExitStack
from socket import SOCK_DGRAM, SOCK_STREAM

import pytest

from appswitch.model.address import pack
from appswitch.peer.header import proxy2
from support import modes
from support.program import wait_until
from system.gateway.edge import BALANCER, GATEWAY, OUTSIDE4, SERVE, echoes, exposed
from system.service.killing import status
from system.service.port_tools import named_on_host

USER = modes.ORDINARY


@pytest.fixture(scope="module")
def edge(lab):
    more = ("--proxy-protocol", BALANCER, "--gateway-allow", f"{USER.uid}:own-*")
    lab.begin(g1=(*GATEWAY, *more), g2=("--gateway", "10.78.0.2", "--gateway-connections", "3"), a=(), b=())
    return lab


def problems(host, name):
    return {each["host"]: each["problem"] for row in host.services(name) for each in row["gateways"] if each["problem"]}


def refusal(host, name, *options):
    done = host.run(["true"], name=name, options=options)
    assert done.wait() == 125
    return done.errors()


@pytest.mark.parametrize(("where", "port"), [("a", 443), ("g1", 444)])
@pytest.mark.also_secure
def test_the_server_sees_the_real_client_by_each_gateway_protocol_and_family(edge, publish, where, port):
    server = publish(getattr(edge, where), "shop", port, tags=["group=1"])
    for address in ("10.78.0.1", "fd78::1", "10.78.0.2"):
        for kind in (SOCK_STREAM, SOCK_DGRAM):
            edge.await_word("shop", port, address, kind)
    assert edge.word(port, "fd78::2") == edge.word(80) == "ECONNREFUSED"
    assert f"[fd78::1]:{port}" in edge.g2.cli("services")
    server.close()
    edge.await_word("ECONNREFUSED", port)
    edge.await_word("ECONNREFUSED", port, kind=SOCK_DGRAM)


@pytest.mark.extended
def test_lsof_names_only_the_gateway_process(edge, publish):
    publish(edge.a, "listed", 1446, at="g1")
    edge.await_word("listed", 1446)
    assert edge.g1.namespace.call(lambda: named_on_host(1446)) == {status(edge.g1)[0]["gateway"]}


def test_listings_show_gateways(edge, publish):
    [warning] = publish(edge.a, "named", 445, at="g2,g3").program.errors().splitlines()
    assert "--at g3: no such gateway" in warning
    edge.await_word("named", 445, "10.78.0.2")
    assert edge.word(445) == "ECONNREFUSED"
    assert problems(edge.a, "named") == {"g3": "no such gateway is up"}
    assert "no such gateway is up" in str(edge.a.control("services"))
    assert "ingress,egress" in edge.b.cli("members").replace(" ", "")
    assert "ingress at 10.78.0.2" in edge.g2.cli("status")
    assert "445/tcp" in edge.g2.ask("status")["gateway"]["ports"]
    assert edge.g2.counters()["gateway_bytes"] > 0


def test_a_server_on_the_gateways_host_gets_the_socket_itself(edge, publish):
    publish(edge.g1, "here", 446)
    edge.await_word("here", 446)
    with edge.connect(446) as sock:
        assert sock.recv(100)
        os.kill(gateway := edge.g1.role("gateway"), signal.SIGSTOP)
        try:
            assert echoes(sock)
        finally:
            os.kill(gateway, signal.SIGCONT)


@pytest.mark.parametrize(("verdict", "port"), [("reject with tcp reset", 447), ("drop", 460)])
def test_instances_are_balanced_and_one_that_fails_is_passed_over(edge, publish, actor_on, verdict, port):
    name = f"many{port}"
    actor_on(edge.g1, name)(SERVE + "serve(80, 'private')")
    for host in "ab":
        publish(getattr(edge, host), name, port, host)
        edge.await_word(host, port)
    assert sorted(edge.word(port) for _ in range(6)) == list("aaabbb")
    real = next(row["address"] for row in edge.g1.services(name) if (row["host"], row["protocol"]) == ("a", "tcp"))
    before = edge.g1.counters()["passed_over"]
    try:
        edge.a.namespace.drop(f"tcp dport {real.rpartition(':')[2]}", verdict=verdict)
        assert [edge.word(port) for _ in range(8)] == ["b"] * 8
        assert 0 < edge.g1.counters()["passed_over"] - before < 3  # not each client tries it again
    finally:
        edge.a.namespace.pass_all()


def test_open_connections_are_counted_and_a_drained_instance_is_passed_over(edge, publish):
    publish(edge.a, "least", 470, "a", options=["--balance", "least-connections"])
    edge.await_word("a", 470)
    with ExitStack() as stack:
        for _ in range(20):
            assert stack.enter_context(edge.connect(470)).recv(100)
        publish(edge.b, "least", 470, "b")
        edge.await_word("b", 470)
        assert {edge.word(470) for _ in range(4)} == {"b"}
        edge.g1.cli("drain", "least", "--host", "b")
        edge.await_word("a", 470)
        wait_until(lambda: {edge.word(470, kind=SOCK_DGRAM) for _ in range(4)} == {"a"}, edge.g1.describe)


def test_a_listener_on_loopback_is_not_published(edge, publish):
    publish(edge.g1, "inner", 448, bound="127.0.0.1")
    wait_until(lambda: "127.0.0.1:80" in problems(edge.g1, "inner").get("g1", ""), lambda: "the problem")
    assert edge.word(448) == "ECONNREFUSED"


def is_reserved(edge, address, port):
    """Whether another server on the gateway's host fails to get the port."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        edge.g1.namespace.call(lambda: socket.create_server((address, port), family=family)).close()
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False


@pytest.mark.parametrize(("where", "port"), [("a", 461), ("g1", 462)])
def test_a_port_refuses_while_no_instance_can_serve_it_and_stays_reserved(edge, actor_on, where, port):
    host, name = getattr(edge, where), f"refusing{port}"
    server = actor_on(host, name, options=exposed(port))
    wait_until(lambda: f"{port}/tcp" in edge.g1.ask("status")["gateway"]["ports"], lambda: "the publication")
    assert edge.word(port) == "ECONNREFUSED"
    server(SERVE + "serve(80, 'v4', '0.0.0.0')")
    edge.await_word("v4", port)
    assert edge.word(port, "fd78::1") == "ECONNREFUSED"
    assert is_reserved(edge, "fd78::1", port)
    with edge.connect(port) as held:
        assert held.recv(100)
        host.cli("drain", name)
        edge.await_word("ECONNREFUSED", port)
        assert is_reserved(edge, "10.78.0.1", port)
        host.cli("undrain", name)
        edge.await_word("v4", port)
        assert echoes(held)


def test_a_balancer_brings_clients_of_the_other_family(edge, actor_on):
    server = actor_on(edge.a, "six", options=exposed(463))
    server("listener = socket(AF_INET6); listener.setsockopt(41, 26, 1); listener.bind(('::', 80)); listener.listen()")
    wait_until(lambda: "10.78.0.1:463 " in edge.g1.namespace.do("ss", "-ltn"), lambda: "the port")
    with edge.connect(463, source=BALANCER) as sock:
        sock.sendall(b"PROXY TCP6 2001:db8::7 2001:db8::1 4711 443\r\n")
        assert server("listener.accept()[1][0]") == "2001:db8::7"


def test_an_instance_on_the_gateways_host_is_one_among_all(edge, publish):
    for host in ("a", "g1"):
        publish(getattr(edge, host), "even", 464, host)
        edge.await_word(host, 464)
    assert sorted(edge.word(464) for _ in range(6)) == ["a"] * 3 + ["g1"] * 3
    edge.g1.cli("drain", "--host", "g1")
    try:
        assert [edge.word(464) for _ in range(4)] == ["a"] * 4
    finally:
        edge.g1.cli("undrain", "--host", "g1")
    # An instance that resets after the handshake is passed over, also for one on the gateway's host.
    real = next(row["address"] for row in edge.g1.services("even") if (row["host"], row["protocol"]) == ("a", "tcp"))
    edge.a.namespace.drop(
        f"tcp dport {real.rpartition(':')[2]} tcp flags & psh == psh", verdict="reject with tcp reset"
    )
    try:
        assert [edge.word(464) for _ in range(4)] == ["g1"] * 4
        assert edge.a.namespace.dropped()
    finally:
        edge.a.namespace.pass_all()


@pytest.mark.parametrize(("where", "port"), [("a", 449), ("g1", 450)])
def test_a_proxy_header_counts_from_the_named_balancer_only(edge, publish, where, port):
    publish(getattr(edge, where), "behind", port)
    edge.await_word("behind", port)

    def heard(header, source=BALANCER):
        with edge.connect(port, source=source) as sock:
            sock.sendall(header + b" data")
            sock.shutdown(socket.SHUT_WR)
            return sock.makefile("rb").read()

    line = b"PROXY TCP4 192.0.2.7 10.78.0.1 4711 443\r\n"
    assert heard(line) == b"behind 192.0.2.7 4711 data"
    assert heard(proxy2.encode(pack("2001:db8::7"), 4712, pack("fd78::1"), 443, b"")) == b"behind 2001:db8::7 4712 data"
    assert heard(b"PROXY UNKNOWN\r\n").startswith(f"behind {BALANCER} ".encode())
    assert heard(line, OUTSIDE4).startswith(f"behind {OUTSIDE4} ".encode())
    with pytest.raises(OSError, match=r"reset|not connected"):
        heard(b"GET / HTTP/1.0\r\n\r\n")


def test_a_known_clash_is_refused_with_the_holders_name(edge, publish):
    publish(edge.a, "first", 451)
    wait_until(lambda: any(row["gateways"] for row in edge.b.services("first")), lambda: "its publication")
    for host in (edge.a, edge.b):
        assert f"first:80 (user {host.mode.program_owner.uid} on host a) has the port" in refusal(
            host, "second", *exposed(451)
        )


def test_a_port_in_use_is_reported_and_opened_later(edge, publish):
    with edge.g1.namespace.call(lambda: socket.create_server(("10.78.0.1", 452))):
        publish(edge.a, "late", 452)
        wait_until(lambda: "in use" in problems(edge.a, "late").get("g1", ""), lambda: "the problem")
    edge.await_word("late", 452)


@pytest.mark.not_in("user", reason="needs root beside another user")
def test_each_gateway_says_who_may_publish(edge, publish):
    user = ["--user", f"{USER.uid}:{USER.gid}"]
    assert f"--gateway-allow {USER.uid}:shop" in refusal(edge.a, "shop", *user, *exposed(453))
    publish(edge.a, "own-shop", 453, options=user)
    edge.await_word("own-shop", 453)
    publish(edge.a, "roots", 453, at="g2")  # the user's claim counts for nothing there
    edge.await_word("roots", 453, "10.78.0.2")
    assert problems(edge.a, "own-shop") == {"g2": f"user {USER.uid} may not publish own-shop"}


def test_at_the_limit_a_silent_client_is_evicted_then_new_ones_are_reset(edge, actor_on):
    server = actor_on(edge.a, "few", options=exposed(454, "g2"))
    server("listener, held = listen(80), []")
    edge.g2.wait_service("few")
    wait_until(lambda: ":454 " in edge.g2.namespace.do("ss", "-ltn"), lambda: "the port")
    clients = []
    for says in (b"!", b"", b"!", b"!"):
        clients.append(edge.connect(454, "10.78.0.2"))
        server(f"held.append(take(listener)[0]); held[-1].sendall({says})")
        assert not says or clients[-1].recv(1) == says
    with pytest.raises(ConnectionResetError):
        clients[1].recv(1)
    assert edge.word(454, "10.78.0.2") == "ECONNRESET"
    assert "limit of 3 connections" in edge.g2.describe()
    for client in clients:
        client.close()


def test_a_delayed_connection_releases_its_slot(edge, publish):
    publish(edge.a, "late", 471, at="g2")
    edge.await_word("late", 471, "10.78.0.2")
    real = next(row["address"] for row in edge.g2.services("late") if row["protocol"] == "tcp")
    for _ in range(4):  # one more than the gateway's limit
        edge.a.namespace.drop(f"tcp dport {real.rpartition(':')[2]} tcp flags == syn")
        with edge.connect(471, "10.78.0.2") as client:
            try:
                wait_until(edge.a.namespace.dropped, lambda: "the gateway's SYN")
            finally:
                edge.a.namespace.pass_all()
            assert client.recv(100).startswith(b"late")


POLICY = """
default = "deny"
[[rule]]
from = { ip = "10.78.0.0/24" }
to = { name = "guarded" }
action = "allow"
[[rule]]
from = { outside = true, ip = "10.78.0.5" }
to = { name = "guarded" }
action = "allow"
"""


@pytest.mark.slow
def test_an_outside_address_is_never_an_identity(edge, publish, actor_on):
    edge.outside.ip("address add 10.78.0.60/24 dev eth1")
    twin = actor_on(edge.g1, "twin", ip="10.78.0.60")
    publish(edge.a, "guarded", 455)
    direct = actor_on(edge.g1, "guarded", options=["--expose", "456:81"])
    direct(SERVE + "serve(81, 'direct')")
    assert twin("True")
    edge.await_word("guarded", 455, source="10.78.0.60")
    edge.await_word("guarded", 455, kind=SOCK_DGRAM)
    assert edge.word(455, kind=SOCK_DGRAM, source="10.78.0.60") == "silence"

    (edge.g1.base / "policy.toml").write_text(POLICY)
    edge.g1.cli("policy", "apply", str(edge.g1.base / "policy.toml"))
    assert (edge.word(455), edge.word(456)) == ("guarded", "direct")
    assert edge.word(455, source="10.78.0.60") == edge.word(456, source="10.78.0.60") == "ECONNRESET"
    assert edge.word(455, kind=SOCK_DGRAM, source=BALANCER) == "silence"
    assert twin("call('guarded', 80).recv(7).decode()") == "guarded"
    assert "gateway g1: the default at line 2" in str(edge.g1.ask("denials"))
    (edge.g1.base / "policy.toml").write_text('default = "group"')
    edge.g1.cli("policy", "apply", str(edge.g1.base / "policy.toml"))
