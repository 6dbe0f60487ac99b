"""A gateway drops datagrams from outside whose source is a program's address, because a server would believe it."""

from socket import SOCK_DGRAM

import pytest

from appswitch.model.address import pack, unpack
from appswitch.model.identity import ULA
from support.program import wait_until
from system.gateway.edge import OUTSIDE4, OUTSIDE6, exposed
from system.hosts.by_hand import with_table

pytestmark = pytest.mark.slow

PORT = 500


@pytest.fixture(scope="module")
def edge(lab):
    lab.begin(g1=("--gateway", "eth1", "--workers", "1"), a=("--workers", "1"))
    lab.g1.namespace.ip("route add default dev eth1")  # so that a reverse path filter drops nothing
    return lab


@pytest.fixture
def arrives(edge, actor_on):
    """Start a published server. Return a function that tells whether a datagram of an outside socket reaches it."""
    server = actor_on(edge.a, "server", options=exposed(PORT))
    server("sock = socket(AF_INET6, SOCK_DGRAM); sock.bind(('::', 80))")

    def is_published(source):
        with edge.connect(PORT, gateway_for(source), SOCK_DGRAM) as sock:
            sock.send(source.encode())
        return server("events(sock, 1, 1) and sock.recv(100).decode()") == source

    def send(sock):
        sock.send(b"tried")
        with edge.connect(PORT, sock.getpeername()[0], SOCK_DGRAM) as honest:
            honest.send(b"last")
        return server("b'tried' in list(iter(lambda: sock.recv(100), b'last'))")

    for source in (OUTSIDE4, OUTSIDE6):
        wait_until(lambda source=source: is_published(source), lambda: "the published port")
    return send


def gateway_for(source):
    return "fd78::1" if ":" in source else "10.78.0.1"


def client_at(edge, source):
    """Return a socket of the outside machine that sends from this address."""
    flags = "nodad" if ":" in source else ""  # a tentative IPv6 address cannot be bound
    edge.outside.ip(f"address replace {source} dev lo {flags}")
    return edge.connect(PORT, gateway_for(source), SOCK_DGRAM, source)


@pytest.mark.parametrize(
    ("host", "vip", "source"),
    [
        ("g1", "10.9.0.1", "10.9.0.1"),
        ("a", "10.9.0.2", "10.9.0.2"),
        ("a", "fd09::3", "fd09::3"),
        ("a", "10.9.0.4", unpack(ULA + pack("10.9.0.4")[len(ULA) :])),
    ],
    ids=["on the gateway", "on another host", "IPv6", "the IPv6 form of an IPv4 address"],
)
def test_a_source_is_dropped_from_the_moment_that_a_program_has_it(edge, actor_on, arrives, host, vip, source):
    with client_at(edge, source) as early, client_at(edge, source) as late:
        assert arrives(early)
        assert arrives(early)  # the gateway caches its checks at the second datagram
        before = edge.g1.counters()["spoofed"]
        actor_on(getattr(edge, host), ip=vip)
        wait_until(
            lambda: with_table(edge.g1, lambda table: table.names_of(pack(vip))) is not None,
            lambda: "the gateway to learn of the program",
        )
        assert not arrives(late)
        assert not arrives(early), "a conversation that is older than the program"
        assert edge.g1.counters()["spoofed"] == before + 2


def test_the_addresses_of_programs_without_a_name_are_dropped(edge, arrives):
    """They are link-local, and other hosts do not learn them."""
    with client_at(edge, "169.254.7.7") as sock:
        assert not arrives(sock)
