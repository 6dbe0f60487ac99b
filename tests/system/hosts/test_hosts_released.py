"""Hosts of the released version and of today's are one cluster, and each goes on where the other was."""

from collections.abc import Callable, Iterable
from itertools import permutations
from pathlib import Path

import pytest

from support.hosts import Host, Hosts
from support.modes import Person
from support.released import Versions, use
from system.service.acting import Actor

pytestmark = [
    pytest.mark.slow,
    pytest.mark.starts_first,
    pytest.mark.not_in("secure", "owners", reason="has a host of a release before 0.3.0"),
]

Start = Callable[..., Actor]


class Place:
    """A host's programs: a server of TCP and UDP, a client of its group, and one of another."""

    def __init__(self, host: Host, start: Start) -> None:
        self.host, self.name = host, f"on{host.number}"
        self.server = start(host, self.name, tags=["group=1"])
        self.server("greet(listen(80), 'hello'); u = udp(700); echo(u)")
        self.client, self.stranger = (start(host, tags=[f"group={group}"]) for group in (1, 2))

    def reaches(self, other: Place) -> None:
        """The client does, the stranger does not."""
        self.host.wait_service(other.name, count=2)
        tcp, udp = f"outcome_of(lambda: read_all(call('{other.name}', 80)))", f"ask('{other.name}', 700)"
        assert (self.client(tcp), self.client(udp)) == ("hello", "?")
        assert (self.stranger(tcp), self.stranger(udp)) == ("EACCES", "EHOSTUNREACH")


def all_reach_all(places: Iterable[Place]) -> None:
    for here, there in permutations(places, 2):
        here.reaches(there)


def keys(host: Host) -> set[str]:
    return {row["key"] for row in host.cli("key", "list", "-o", "json")}


@pytest.fixture
def versions(appswitch_command: Callable[[Person], Path], public: Path) -> Versions:
    return Versions(appswitch_command, public)


def test_one_cluster(hosts: Callable[..., Hosts], udp_on: Start, versions: Versions) -> None:
    one, two, three = lab = hosts(3)
    for host in (one, three):
        use(host, versions.released)
    # By tokens of either version.
    one.up("--node-interface", "eth0")
    two.up("--join", one.token())
    three.up("--join", two.token())
    lab.await_members()
    places = [Place(host, udp_on) for host in lab]
    all_reach_all(places)
    names = {row["name"] for row in one.members()}
    for place in places:
        assert {row["name"] for row in place.host.cli("members", "-o", "json")} == names
        denied = {row["service"] for row in place.host.cli("denials", "-o", "json")}
        assert denied >= {other.name for other in places if other is not place}

    # Keys of either version seal on all.
    for host in (two, one):
        known = keys(host)
        host.control("key", "add", status=0)
        [key] = keys(host) - known
        host.control("key", "use", key, status=0)
        places[0].reaches(places[1])
        places[1].reaches(places[2])

    # A connection of another host's goes on when its server's host is upgraded.
    server, client = places[2].server, places[1].client
    server("steady = listen(81)")
    two.wait_service(places[2].name, 81)
    client(f"sock = call('{places[2].name}', 81)")
    server("held, _ = take(steady)")
    use(three, versions.today)
    three.control("up", "--upgrade", status=0)
    client("sock.sendall(b'still here'); sock.close()")
    assert server("read_all(held)") == "still here"
    lab.await_same_tables()
    all_reach_all(places)
    assert not one.counters().get("gossip_malformed"), "the released version accepts acks with a checksum"


@pytest.mark.extended
def test_a_host_comes_back_with_the_other_version(
    hosts: Callable[..., Hosts], udp_on: Start, versions: Versions
) -> None:
    """By what the one before it has written down (cluster.json)."""
    one, two = lab = hosts(2)
    use(two, versions.released)
    # The released version takes no notice of the range, which today's has in the token.
    one.up("--node-interface", "eth0", "--node-name", "first", "--range", "10.9.0.0/16")
    two.up("--join", one.token(), "--node-name", "second")
    lab.await_members()
    one.control("key", "add", status=0)
    known = keys(one)
    for host, version in ((one, versions.released), (two, versions.today)):
        host.control("down", status=0)
        use(host, version)
        host.up()
        lab.await_members()
    assert keys(one) == keys(two) == known
    assert {row["name"] for row in one.members()} == {"first", "second"}
    all_reach_all([Place(host, udp_on) for host in lab])
