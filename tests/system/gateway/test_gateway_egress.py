"""Programs go out by gateways."""

import os
import re
import signal
import socket
from contextlib import ExitStack
from socket import SOCK_DGRAM, SOCK_STREAM

import dnslib
import pytest

from appswitch.model.address import pack
from appswitch.model.policy.party import Party
from appswitch.peer.header import egress
from appswitch.peer.header.connection import Sender
from appswitch.peer.header.keys import KeyRing
from appswitch.table.cluster import gateways
from appswitch.table.store import Table
from support.program import DEADLINE, wait_until
from system.faults import injecting
from system.gateway.edge import GATEWAY, OUTSIDE4, OUTSIDE6, SERVE

G1, G2 = BOTH = "10.78.0.1", "10.78.0.2"


def resolve(query, _peer):
    reply = dnslib.DNSRecord.parse(query).reply()
    if (str(reply.q.qname), reply.q.qtype) == ("far.test.", dnslib.QTYPE.A):
        reply.add_answer(*dnslib.RR.fromZone(f"far.test. 0 A {OUTSIDE4}"))
    return reply.pack()


@pytest.fixture(scope="module")
def edge(lab):
    lab.begin(g1=GATEWAY, g2=(*GATEWAY[2:], "--gateway-connections", "40"), a=("--egress", "gateway"))
    with ExitStack() as servers:
        servers.enter_context(lab.server(OUTSIDE4, 53, SOCK_DGRAM, resolve))
        for address in (OUTSIDE4, OUTSIDE6):
            for kind in (SOCK_STREAM, SOCK_DGRAM):
                servers.enter_context(lab.server(address, 7, kind))
        yield lab


@pytest.fixture
def client(edge, actor_on):
    started = actor_on(edge.a, "client")
    started(SERVE + f"FAR = {OUTSIDE4!r}")
    return started


def user_of(edge, actor_on, gateway):
    """A program that goes out by the gateway with this address."""
    for number in range(1, 40):
        program = actor_on(edge.a, ip=f"10.9.0.{number}")
        program(SERVE + f"FAR = {OUTSIDE4!r}")
        if program("hear(FAR, 7)") == gateway:
            return program
    raise AssertionError(f"no program goes out by {gateway}")


def real_port(host):
    table = Table(str(host.run_dir / "table"), readonly=True)
    try:
        return gateways.gateways(table.records, "")[0].connections
    finally:
        table.close()


@pytest.mark.security
@pytest.mark.not_in("user", reason="needs root beside another user")
def test_the_gateways_socket_belongs_to_the_programs_user(edge, actor_on):
    program = actor_on(edge.a, options=["--user", "2345:2345"])
    with edge.outside.call(lambda: socket.create_server((OUTSIDE4, 8123))):
        program(f"held = call({OUTSIDE4!r}, 8123)")
        assert any("uid:2345 " in host.namespace.do("ss", "-tne", "dport = 8123") for host in (edge.g1, edge.g2))


def test_a_program_keeps_one_gateway_and_programs_are_spread(edge, client, actor_on):
    for far in (OUTSIDE4, OUTSIDE6):
        assert len(set(client(f"[ask({far!r}, 7) for _ in range(15) for ask in (hear, by_udp)]"))) == 1
    assert all(user_of(edge, actor_on, gateway) for gateway in BOTH)
    own, peer = client("story(call(FAR, 7))")
    assert (own[0], peer) == (client("gethostbyname('client')"), [OUTSIDE4, 7])


def test_an_injected_fault_applies_before_the_gateway(edge, client):
    client(injecting.ACTOR_CODE)
    injecting.add(edge.a, OUTSIDE4, first=1)
    assert client("[attempt(FAR, 7), attempt(FAR, 7)]") == [injecting.REFUSED, "ok"]
    injecting.add(edge.a, OUTSIDE4, "hang")
    client("sock, _ = begin_call(FAR, 7)")
    injecting.await_hits(edge.a, 2)
    assert client("is_silent(sock)")
    assert injecting.clear(edge.a) == [1, 1]
    assert client("finish(sock)") == "ok"


def test_finished_connections_do_not_count_against_the_limit(edge, actor_on):
    assert set(user_of(edge, actor_on, G2)("[hear(FAR, 7) for _ in range(60)]")) == {G2}
    assert edge.g2.counters()["gateway_full"] == 0


def test_a_program_can_override_its_hosts_egress_setting(edge, actor_on):
    for way, error in (("allow", "ENETUNREACH"), ("deny", "EACCES")):
        direct = actor_on(edge.a, options=["--egress", way])
        assert direct(f"outcome({OUTSIDE4!r}, 7)") == error
        assert direct.errno("gethostbyname('far.test.')")


@pytest.mark.also_secure
def test_names_are_asked_of_the_gateways_resolvers(client):
    assert client("hear('far.test.', 7)") in BOTH


def test_the_destinations_error_is_the_programs(edge, client):
    client("later = lambda host, port: [events(s) and pending_error(s) for s, _ in [begin_call(host, port)]][0]")
    assert client("outcome(FAR, 8)") == client("later(FAR, 8)") == "ECONNREFUSED"
    assert client.errno("by_udp(FAR, 8)") == "ECONNREFUSED"
    # The lab has no route to there.
    assert client("outcome('192.0.2.1', 7)") == client("later('192.0.2.1', 7)") == "ENETUNREACH"
    assert re.search("gateway g.: Network is unreachable", str(edge.a.ask("flows")))


def test_a_connect_that_signals_interrupt_is_made_once(edge, client):
    edge.outside.drop("tcp dport 7")
    before = sum(host.counters()["gateway_out"] for host in (edge.g1, edge.g2))
    client("import signal; signal.signal(14, lambda *_: None); signal.siginterrupt(14, False)")
    client.begin("signal.setitimer(0, 0.05, 0.05) and hear(FAR, 7)")
    wait_until(edge.outside.dropped, lambda: "the gateway's first try")
    edge.outside.pass_all()
    assert client.end() in BOTH
    assert sum(host.counters()["gateway_out"] for host in (edge.g1, edge.g2)) == before + 1


@pytest.mark.extended
def test_a_drained_gateway_keeps_its_connections_and_gets_no_new_ones(edge, actor_on):
    program = user_of(edge, actor_on, G2)
    program("held = socket(type=SOCK_DGRAM); held.connect((FAR, 7)); held.settimeout(TIMEOUT)")
    assert program("held.send(b'?') and held.recv(99).decode()") == G2

    def drain(action, host, expected):
        edge.a.cli(action, "--host", host)
        wait_until(lambda: [row["name"] for row in edge.a.members() if row["drained"]] == expected, lambda: "members")

    try:
        drain("drain", "g2", ["g2"])
        assert re.search(r"^g2 .* alive,drained ", edge.a.cli("members"), re.MULTILINE)
        assert program("[hear(FAR, 7), by_udp(FAR, 7), held.send(b'?') and held.recv(99).decode()]") == [G1, G1, G2]
        drain("drain", "g1", ["g1", "g2"])
        assert program("outcome(FAR, 7)") == "ENETUNREACH"
        assert "all egress gateways are drained" in str(edge.a.ask("flows"))
    finally:
        edge.a.cli("undrain", "--host", "g1")
        drain("undrain", "g2", [])
    edge.a.cli("up", "--upgrade")
    assert program("[hear(FAR, 7), by_udp(FAR, 7)]") == [G1, G1]  # it does not move back


@pytest.mark.extended
@pytest.mark.parametrize("fault", ["hang", "uplink"])
def test_a_program_leaves_a_failed_gateway_without_an_error(edge, actor_on, fault):
    edge.a.cli("up", "--upgrade")  # the workers forget earlier failures
    program = user_of(edge, actor_on, G2)
    program("held = socket(type=SOCK_DGRAM); held.connect((FAR, 7))")
    talk = "held.send(b'?') and events(held, select.POLLIN, 1) and held.recv(99).decode()"
    assert program(talk) == G2
    before, gateway = edge.a.counters()["passed_over"], edge.g2.role("gateway")
    if fault == "hang":
        os.kill(gateway, signal.SIGSTOP)
    else:
        edge.outside.drop(f"ip saddr {G2}")
    try:
        assert program("[hear('far.test.', 7) for _ in range(4)]") == [G1] * 4
        assert edge.a.counters()["passed_over"] == before + 1
        wait_until(lambda: program(talk) == G1, lambda: "the conversation to move")
    finally:
        os.kill(gateway, signal.SIGCONT)
        edge.outside.pass_all()
    edge.a.cli("up", "--upgrade")
    assert program("hear(FAR, 7)") == G1


@pytest.mark.extended
def test_a_connect_outlasts_an_outage_of_the_destination(edge, client):
    client("hear(FAR, 7)")
    before = edge.a.counters()["passed_over"]
    edge.outside.drop("tcp dport 7")
    client("s, _ = begin_call(FAR, 7)")
    wait_until(lambda: edge.a.counters()["passed_over"] >= before + 2, lambda: "both gateways to time out")
    edge.outside.pass_all()
    assert client("[events(s, select.POLLIN) & select.POLLERR, pending_error(s), s.recv(5).decode()]") == [
        0,
        None,
        "10.78",
    ]


@pytest.mark.security
def test_a_header_with_another_key_is_refused(edge):
    place, far = real_port(edge.g1), pack(OUTSIDE4)
    row, party = egress.row(place, far, 7), Party("x", far)
    header = Sender(os.urandom).write(KeyRing([bytes(32)]), row, far, 1, far, 7, (), party)
    with edge.a.namespace.call(lambda: socket.create_connection(place.address, DEADLINE)) as sock:
        sock.sendall(header + egress.BLOCKING)
        with pytest.raises(ConnectionResetError):
            sock.recv(100)
    assert edge.g1.counters()["header_forged"] == 1


def test_with_one_gateway_left_and_with_none(edge, actor_on, publish):
    """Last, for it takes the gateways down."""
    client = user_of(edge, actor_on, G2)
    client("held = [socket(type=SOCK_DGRAM) for _ in range(20)]")
    talk = "[s.sendto(b'?', (FAR, 7)) and events(s, 1, 1) and s.recv(99).decode() for s in held]"
    wait_until(lambda: set(client(talk)) == {G2}, lambda: "conversations")
    edge.g2.cli("down")
    edge.await_gateways(edge.a, 1)
    wait_until(lambda: set(client(talk)) == {"10.78.0.1"}, lambda: "conversations to move")

    # Of the gateway's own host only what is published is reached.
    publish(edge.a, "shop", 443)
    edge.await_word("shop", 443)
    assert client("call('10.78.0.1', 443).recv(4).decode()") == "shop"
    assert client("outcome('10.77.0.1', 7942)") == "EACCES"
    assert client.errno("by_udp('10.78.0.1', 8)") not in (None, "ECONNREFUSED")
    assert "gateway g1: a gateway does not connect to its own host" in str(edge.a.ask("denials"))

    # Each host asks its own policy: here the client's has not heard of it.
    policy = edge.g1.base / "policy.toml"
    policy.write_text(f'[[rule]]\nfrom = {{}}\nto = {{ outside = true, ip = "{OUTSIDE4}" }}\naction = "deny"\n')
    os.kill(router := edge.a.role("router"), signal.SIGSTOP)
    try:
        edge.g1.control("policy", "apply", str(policy))
        assert client("outcome(FAR, 7)") == "EACCES"
        assert client.errno("by_udp(FAR, 7)")
        assert client(f"hear({OUTSIDE6!r}, 7)") == "fd78::1"
    finally:
        os.kill(router, signal.SIGCONT)
    assert re.match("gateway g1: the rule at line 1 ", edge.a.ask("denials")[-1]["rule"])
    for call in ("hear(FAR, 70)", "by_udp(FAR, 71)"):
        wait_until(
            lambda call=call: (
                client.errno(call)
                and any(
                    str(row["port"]) in call and row["rule"].startswith("the rule") for row in edge.a.ask("denials")
                )
            ),
            lambda: "the client's host to deny it",
        )

    edge.g1.cli("down")
    edge.await_gateways(edge.a, 0)
    assert client(f"outcome({OUTSIDE6!r}, 7)") == "EACCES"
    assert "no host with --egress-gateway" in edge.a.ask("denials")[-1]["rule"]
