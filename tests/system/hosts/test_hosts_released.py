"""Hosts of the previous release and of today's are one cluster, and each continues with the other's files."""

import socket
from collections.abc import Callable, Iterable
from itertools import permutations
from pathlib import Path

import pytest

from support.hosts import Host, Hosts
from support.modes import Person
from support.policies import apply, rule
from support.program import DEADLINE, wait_until
from support.released import Versions, use
from system.policy.cluster import DENY, await_policy
from system.secure.using import LEAN, join, name_of, need_wireguard
from system.service.acting import Actor

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

Start = Callable[..., Actor]

#: It tells clients apart by their names and users, which only their own hosts know.
POLICY = DENY + rule("allow", "name = 'client-*', user = '*'", "name = 'on*'") + rule("allow", "outside = true")


class Place:
    """A host's programs: a server of TCP and UDP that gateways publish, a client, and a stranger."""

    def __init__(self, host: Host, start: Start) -> None:
        self.host, self.name, self.port = host, f"on{host.number}", 8000 + host.number
        published = [f"--expose={self.port}:80", f"--expose={self.port}:700/udp", "--at=gateways"]
        self.server = start(host, self.name, options=published)
        self.server("greet(listen(80), 'hello'); u = udp(700); echo(u)")
        self.client, self.stranger = (start(host, f"{name}-{host.number}") for name in ("client", "stranger"))

    def reaches(self, other: Place) -> None:
        """The client does, the stranger does not."""
        self.host.wait_service(other.name, count=2)
        tcp, udp = f"outcome_of(lambda: read_all(call('{other.name}', 80)))", f"ask('{other.name}', 700)"
        assert (self.client(tcp), self.client(udp)) == ("hello", "?")
        assert (self.stranger(tcp), self.stranger(udp)) == ("EACCES", "EHOSTUNREACH")

    def is_published(self, gateway: Host, outside: Host) -> bool:
        """Return whether an outside client gets answers by TCP and UDP."""
        answers = []
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
            with outside.namespace.call(lambda kind=kind: socket.socket(type=kind)) as sock:
                sock.settimeout(DEADLINE if kind == socket.SOCK_STREAM else 1)
                try:
                    sock.connect((gateway.ipv4, self.port))
                    if kind == socket.SOCK_DGRAM:
                        sock.send(b"?")
                    answers.append(sock.recv(9))
                except OSError:
                    return False
        return answers == [b"hello", b"?"]


def all_reach_all(places: Iterable[Place]) -> None:
    for here, there in permutations(places, 2):
        here.reaches(there)


def keys(host: Host) -> set[str]:
    return {row["key"] for row in host.cli("key", "list", "-o", "json")}


@pytest.fixture
def versions(appswitch_command: Callable[[Person], Path], public: Path) -> Versions:
    return Versions(appswitch_command, public)


@pytest.mark.not_in("secure", "owners", "user", "ipv6", reason="chooses its own kind of cluster, policy and gateway")
@pytest.mark.parametrize("kind", ["plain", "secure"])
def test_one_cluster(hosts: Callable[..., Hosts], udp_on: Start, versions: Versions, kind: str) -> None:
    one, two, three, outside = lab = hosts(4)
    for host in (one, three):
        use(host, versions.released)
    if kind == "secure":
        need_wireguard()
    founding = ["--node-interface", "eth0", "--node-name", name_of(one), "--gateway", "eth0", *LEAN]
    one.up(*founding, *["--secure"] * (kind == "secure"))
    apply(one, POLICY)

    # The founder, which is the gateway and any admin, runs the previous release.
    join(two, one.token())
    lab.await_members([one, two])
    places = [Place(host, udp_on) for host in (one, two)]
    all_reach_all(places)
    wait_until(lambda: places[1].is_published(one, outside), one.describe)

    # A connection continues while its server's host is upgraded.
    server, client = places[0].server, places[1].client
    server("steady = listen(81)")
    two.wait_service(places[0].name, 81)
    client(f"sock = call('{places[0].name}', 81)")
    server("held, _ = take(steady)")
    use(one, versions.today)
    one.control("up", "--upgrade", status=0)
    client("sock.sendall(b'still here'); sock.close()")
    assert server("read_all(held)") == "still here"
    server("steady.close()")

    # Now the newcomer does.
    join(three, one.token())
    lab.await_members([one, two, three])
    await_policy([one, two, three], 1)
    places.append(Place(three, udp_on))
    wait_until(lambda: places[2].is_published(one, outside), one.describe)
    if kind == "secure":
        one.cli("token", "revoke", one.token())
        one.cli("trust", "rotate")
    else:
        known = keys(one)
        three.control("key", "add", status=0)
        [key] = keys(one) - known
        one.control("key", "use", key, status=0)
    wait_until(lambda: not three.services(places[0].name)[2:], three.describe)
    all_reach_all(places)
    for host in (one, three):  # each release asks the other's hosts
        listed = host.control("ps", "--all-hosts", status=0)
        assert all(place.name in listed.stdout for place in places)
        assert not host.counters().get("gossip_malformed")
    assert not any(row["incompatible"] or row["groups_only"] for row in one.members())
    assert not any(row["groups_only"] for row in three.members())

    # The commands of the previous release find what they expect in the replies of today's switch.
    use(one, versions.released)
    one.cli("reservations")
    one.cli("policy", "test", "client-1", "on3:80")
    one.control("policy", "suggest", status=0)
    use(one, versions.today)


@pytest.mark.extended
@pytest.mark.not_in("secure", reason="adds a key by hand")
def test_a_host_comes_back_with_the_other_version(
    hosts: Callable[..., Hosts], udp_on: Start, versions: Versions
) -> None:
    """By what the one before it has written down (cluster.json)."""
    one, two = lab = hosts(2)
    use(two, versions.released)
    one.up("--node-interface", "eth0", "--node-name", "first", "--range", "10.9.0.0/16")
    two.up("--join", one.token(), "--node-name", "second")
    lab.await_members()
    one.control("key", "add", status=0)
    known = keys(one)
    apply(one, POLICY)
    for host, version in ((one, versions.released), (two, versions.today)):
        host.control("down", status=0)
        use(host, version)
        host.up()
        lab.await_members()
    assert keys(one) == keys(two) == known
    assert {row["name"] for row in one.members()} == {"first", "second"}
    all_reach_all([Place(host, udp_on) for host in lab])
