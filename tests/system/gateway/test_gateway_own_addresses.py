"""What a program reaches at a gateway's own addresses, and its UDP sockets when a host's addresses change."""

import socket

import pytest

from support.program import DEADLINE, wait_until
from system.gateway.edge import SERVE
from system.grants.world import GIT4, GIT6, world
from system.service.acting import source

pytestmark = pytest.mark.slow

BY_GATEWAY = ["--egress", "gateway"]


@pytest.fixture
def internet(appswitch_command):
    with world(appswitch_command, 2) as made:
        yield made


@pytest.fixture
def program_on(actor_on):
    def start(host, name=None, options=()):
        actor = actor_on(host, name, options=options)
        actor(source("kept_sockets"))
        return actor

    return start


def start_cluster(internet, *options):
    inner, gateway = internet
    inner.up("--node-interface", "eth0", *options)
    gateway.up("--join", inner.token(), "--node-interface", "eth0", "--egress-gateway", "--gateway", "eth0")
    wait_until(lambda: any(row["gateway"] for row in inner.members()), inner.describe)


def move(host):
    """Replace both addresses of a host, and return the new one of IPv4."""
    old = host.number
    new = old + 20
    host.namespace.ip_batch(
        f"address delete 10.77.0.{old}/24 dev eth0",
        f"address add 10.77.0.{new}/24 dev eth0",
        "route replace default via 10.77.0.254",
        f"address add fd77::{new}/64 dev eth0 nodad",
        f"address delete fd77::{old}/64 dev eth0",
    )
    return f"10.77.0.{new}"


def await_answers(*programs):
    ask = "[is_answered(sock) for sock in kept]"
    wait_until(lambda: all(all(each(ask)) for each in programs), lambda: str([each(ask) for each in programs]))


@pytest.mark.extended
@pytest.mark.parametrize("options", [(), ("--secure",)], ids=["plain", "secure"])
@pytest.mark.not_in("ipv6", reason="changes the address to which this setting ties the switch")
def test_kept_sockets_work_after_each_host_has_moved(internet, program_on, actor_on, options):
    start_cluster(internet, *options)
    inner, gateway = internet
    for host, name, ports in (
        (gateway, "db", ["--expose=8080:80"]),
        (inner, "web", ["--expose=8081:80/udp", "--at=gateways"]),
    ):
        actor_on(host, name, options=ports)(f"{SERVE}\nserve(80)")
    inner.wait_service("db", count=2)
    behind = program_on(inner, options=BY_GATEWAY)
    direct = program_on(inner)
    for program in (behind, direct):
        program(f"kept = [udp_to({GIT4!r}, 7), udp_to({GIT6!r}, 7), udp_to('db', 80)]")
    await_answers(behind, direct)
    address = move(gateway)
    direct(f"kept.append(udp_to({address!r}, 8081))")
    await_answers(behind, direct)
    move(inner)
    await_answers(behind, direct)
    for program in (behind, direct):
        assert program("socket.gethostbyname('git.test')") == GIT4
        assert program(f"bool(socket.create_connection(({address!r}, 8080)).recv(100))")


@pytest.mark.extended
@pytest.mark.not_in("ipv6", reason="changes the address to which this setting ties the switch")
def test_a_client_that_only_receives_gets_its_streams_after_its_host_has_moved(internet, program_on):
    start_cluster(internet)
    inner, gateway = internet
    server = program_on(gateway, "feed")
    server("sock = udp_at(80)")
    inner.wait_service("feed")
    client = program_on(inner, options=BY_GATEWAY)
    with internet.outside.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as outside:
        outside.settimeout(DEADLINE)
        outside.bind((GIT4, 9))
        client(f"kept = [udp_to('feed', 80), udp_to({GIT4!r}, 9)]; [sock.send(b'subscribe') for sock in kept]")
        server("_, peer = sock.recvfrom(100)")
        _, peer = outside.recvfrom(100)
        move(inner)

        def push():
            server("sock.sendto(b'news', peer)")
            outside.sendto(b"news", peer)
            return client("[arrives(sock) for sock in kept]")

        wait_until(lambda: all(push()), lambda: f"both streams: {push()}")


@pytest.mark.security
def test_a_gateway_reaches_only_the_exposed_ports_that_programs_hold(internet, actor_on):
    start_cluster(internet)
    inner, gateway = internet
    actor_on(gateway, "web", options=["--expose=8080:80", "--expose=127.0.0.1:8081:80"])("greet(listen(80), 'web')")
    client = actor_on(inner, options=BY_GATEWAY)

    def outcome(port):
        return client(f"outcome({gateway.ipv4!r}, {port})")

    wait_until(lambda: outcome(8080) == "web", lambda: outcome(8080))
    assert [outcome(8081), outcome(80)] == ["EACCES"] * 2
    gateway.cli("down", "--force")
    with gateway.namespace.call(lambda: socket.create_server(("", 8080))):  # another daemon takes the port
        gateway.up()
        wait_until(lambda: outcome(8080) == "EACCES", lambda: outcome(8080))


@pytest.mark.extended
def test_a_kept_socket_follows_the_gateway_to_another_uplink(internet, program_on):
    start_cluster(internet)
    inner, gateway = internet
    client = program_on(inner, options=BY_GATEWAY)
    client(f"kept = [udp_to({GIT4!r}, 7)]")
    assert wait_until(lambda: client("is_answered(kept[0])"), gateway.describe)
    internet.outside.drop(f"ip saddr {gateway.ipv4}")  # the gateway keeps this address
    gateway.namespace.ip_batch("address add 10.77.0.22/24 dev eth0", f"route add {GIT4} via 10.77.0.254 src 10.77.0.22")
    await_answers(client)
