"""Every address that `services` lists as published answers."""

from socket import SOCK_DGRAM, SOCK_STREAM

import pytest

from appswitch.model.address import pack, unpack
from appswitch.model.identity import link_local
from support.program import wait_until
from system.gateway.edge import OUTSIDE4, SERVE

pytestmark = pytest.mark.slow

#: DNS, a privileged port, the gossip port, one that the kernel might choose itself, and the highest.
PORTS = (53, 123, 7942, 51820, 65535)
KINDS = {"tcp": SOCK_STREAM, "udp": SOCK_DGRAM}
V4, V6 = "10.78.0.1", "fd78::1"
#: A virtual IP, the address that its server binds, and the gateway's addresses that lead to it.
LISTENERS = [
    ("10.9.0.{}", "0.0.0.0", {V4}),
    ("10.9.0.{}", "::", {V4, V6}),
    ("10.9.0.{}", "{vip}", {V4}),
    ("10.9.0.{}", "fe80::1%as0", {V6}),
    ("fd09::{}", "0.0.0.0", {V4}),
    ("fd09::{}", "::", {V4, V6}),
    ("fd09::{}", "{vip}", {V6}),
    ("fd09::{}", "{source4}", {V4}),
]

#: Binds with the scope of a link-local address.
SCOPED = """
import socket as module
plain_bind = module.socket.bind
module.socket.bind = lambda sock, at: plain_bind(sock, module.getaddrinfo(*at)[0][4])
"""


@pytest.fixture(scope="module")
def edge(lab):
    lab.begin(g1=("--gateway", "eth1", "--gateway", "127.0.0.1"), a=())
    return lab


def listed(host, name):
    """(address, port, kind of socket) of all that is published."""
    return {
        (address.strip("[]"), int(port), KINDS[row["protocol"]])
        for row in host.services(name)
        for place in (*row["published"], *(each for gateway in row["gateways"] for each in gateway["addresses"]))
        for address, _, port in [place.rpartition(":")]
    }


def start(actor_on, host, name, first, bound="::", **keywords):
    """A server on all PORTS, published from port `first` on."""
    words = [f"--expose={outer}:{inner}/{kind}" for outer, inner in enumerate(PORTS, first) for kind in KINDS]
    server = actor_on(host, name, options=[*words, "--at", "gateways"], **keywords)
    server(SERVE + SCOPED + f"for port in {PORTS}: serve(port, {name!r}, {bound!r})")


@pytest.mark.parametrize(("where", "base"), [("a", 1000), ("g1", 2000)])
def test_each_protocol_port_and_family_at_a_gateway(edge, actor_on, monkeypatch, where, base):
    for number, (pattern, bound, addresses) in enumerate(LISTENERS):
        vip = pattern.format(base // 100 + number)
        bound = bound.format(vip=vip, source4=unpack(link_local(pack(vip))))
        name, first = f"{where}-{number}", base + 10 * number
        start(actor_on, getattr(edge, where), name, first, bound, ip=vip)
        ports = range(first, first + len(PORTS))
        wanted = {(address, port, kind) for address in addresses for port in ports for kind in KINDS.values()}
        on_loopback = {("127.0.0.1", port, SOCK_STREAM) for port in ports if V4 in addresses}
        wait_until(
            lambda name=name, both=wanted | on_loopback: listed(edge.g1, name) == both,
            lambda name=name: f"other addresses than {listed(edge.g1, name)}",
        )
        for address, port, kind in wanted:
            edge.await_word(name, port, address, kind)
        with monkeypatch.context() as patch:
            patch.setattr(edge, "outside", edge.g1.namespace)
            for address, port, kind in on_loopback:
                edge.await_word(name, port, address, kind)
            assert edge.word(first, "127.0.0.1", SOCK_DGRAM) == "ECONNREFUSED"


def test_each_port_and_family_at_the_programs_own_host(edge, actor_on):
    words = [f"--expose={outer}:{inner}" for outer, inner in enumerate(PORTS, 3000)]
    actor_on(edge.g1, "own", ip="fd09::9", options=words)(SERVE + f"for port in {PORTS}: serve(port, 'own')")
    assert len(listed(edge.g1, "own")) == 2 * len(PORTS)
    for address, port, kind in listed(edge.g1, "own"):
        edge.await_word("own", port, V6 if ":" in address else V4, kind)


def test_a_client_whose_own_port_is_53(edge, actor_on):
    start(actor_on, edge.a, "dns", 53)
    edge.await_word("dns", 53, kind=SOCK_DGRAM)
    with edge.new_socket(V4, SOCK_DGRAM) as sock:
        sock.bind((OUTSIDE4, 53))
        sock.sendto(b"?", (V4, 53))
        assert sock.recv(100).startswith(f"dns {OUTSIDE4} ".encode())


def test_port_53_has_one_server_and_the_stub_address_stays_the_resolvers(edge, actor_on):
    server = actor_on(edge.a, "only")
    server("first, second = socket(AF_INET, SOCK_DGRAM), socket(AF_INET, SOCK_DGRAM)")
    assert server.errno("second.bind(('127.0.0.53', 53))") == "EADDRINUSE"
    server("first.bind(('0.0.0.0', 53))")
    assert server.errno("second.bind(('0.0.0.0', 53))") == "EADDRINUSE"
    [row] = edge.a.wait_service("only", 53)
    assert row["bound"] == "0.0.0.0"
    assert server("__import__('socket').gethostbyname('only')") == row["vip"]


@pytest.mark.extended
def test_all_stay_published_over_an_upgrade(edge, actor_on):
    start(actor_on, edge.a, "kept", 4000)
    edge.a.wait_service("kept", count=2 * len(PORTS))
    edge.a.cli("up", "--upgrade")
    for port in range(4000, 4000 + len(PORTS)):
        edge.await_word("kept", port, kind=SOCK_DGRAM)
