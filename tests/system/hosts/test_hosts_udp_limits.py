"""UDP conversations past lowered limits: closed sockets make room, and no reply reaches another socket."""

import pytest

from support.constants import environment_with
from support.program import DEADLINE, wait_until
from system.health.pools import restart
from system.service.acting import source

pytestmark = pytest.mark.slow

FIRST_PORT = 40000
LIMITS = {
    "relay.udp.source_ports.REST_SECONDS": 100 * DEADLINE,
    "relay.udp.conntrack.MAX_FLOWS_PER_POOL": 160,
    "relay.other_hosts.remote_conversations._MAX_FLOWS_PER_HOST": 128,
}
FEW_PORTS = {"relay.udp.source_ports.EPHEMERAL_PORTS": range(FIRST_PORT, FIRST_PORT + 200)}
SHORT_LIVED = range(FIRST_PORT + 10, FIRST_PORT + 200)


@pytest.fixture
def program(udp_on):
    def start(host, name, **keywords):
        actor = udp_on(host, name, **keywords)
        actor(source("udp_churn"))
        return actor

    return start


def start_cluster(lab, folder, *options):
    """Start two hosts, of which the first has the lowered limits."""
    lab[0].up("--node-interface", "eth0", *options, env=environment_with(folder, LIMITS | FEW_PORTS))
    lab[1].up("--join", lab[0].token())
    lab.await_members()


def evictions(host):
    counters = host.counters()
    return counters["udp_evicted"], counters["udp_evicted_unconfirmed"]


@pytest.mark.extended
@pytest.mark.parametrize(
    ("address", "client_name", "options"),
    [("127.0.0.1", "shop", ()), ("fd42::1", "client", ("--secure",))],
    ids=["localhost", "secure-ipv6"],
)
def test_idle_sockets_outlast_any_number_of_closed_ones(hosts, program, tmp_path, address, client_name, options):
    here, there = lab = hosts(2)
    start_cluster(lab, tmp_path, *options)
    server = program(here, "shop", **({"ip": address} if ":" in address else {}))
    near, far = clients = [program(host, client_name) for host in lab]
    server("s = udp(8125, '::'); tell_ports(s)")
    there.wait_service("shop", 8125)
    for client in clients:
        client(f"to = {address!r}, 8125; kept = [client_of(to, {FIRST_PORT} + n) for n in range(5)]")
    wait_until(lambda: all(client("ask(*to)").startswith("?") for client in clients), here.describe)
    ports = [client("[visible_port(sock) for sock in kept]") for client in clients]

    for client in clients:
        assert not {*ports[0], *ports[1]} & set(client(f"churn(to, {SHORT_LIVED})"))
    for host in lab:
        restart(host, "relay")
    far(f"churn(to, {SHORT_LIVED})")
    assert [client("[visible_port(sock) for sock in kept]") for client in (near, far)] == ports
    assert evictions(here) == (0, 0)

    far("many = [client_of(to, 20000 + n) for n in range(150)]; [visible_port(sock) for sock in many]")
    assert "UDP conversations of open sockets lost at a limit" in here.control("status", status=0).stdout


@pytest.mark.security
@pytest.mark.not_in("restart", reason="its set-up begins conversations that `down` ends")
def test_a_late_reply_does_not_reach_the_next_socket_with_that_port(hosts, program, tmp_path):
    [host] = hosts(1)
    host.up(env=environment_with(tmp_path, LIMITS))
    server, first, second = (program(host, name) for name in ("shop", "client", "client"))
    server("s = udp(8125); tell_ports(s); client = gethostbyname('client')")
    for client in (first, second):
        client("to = gethostbyname('shop'), 8125")
    [port] = first("churn(to, [0])")
    first("many = [client_of(to, 20000 + n) for n in range(100)]; [visible_port(sock) for sock in many]")
    second(f"churn(to, [20500, 20501]); c = client_of(to, {port})")
    for _ in range(2):  # before and after the new socket has a conversation
        server(f"s.sendto(b'late', (client, {port}))")
        assert second("visible_port(c)") != port
    assert host.counters()["udp_late"] == 2

    # If two sockets have one port, the replies to the first do not pass to the second once it is closed.
    server("t = udp(8126); tell_ports(t)")
    port = first("visible_port(c := client_of((to[0], 8126)))")
    second(f"c.close(); c = client_of((to[0], 8126), {port}); visible_port(c)")
    first("c.close()")

    def is_dropped():
        server(f"t.sendto(b'late', (client, {port}))")
        return host.counters()["udp_late"] > 2

    wait_until(is_dropped, host.describe)
