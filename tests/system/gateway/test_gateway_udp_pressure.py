"""Bursts, thousands of UDP peers and parallel lookups: on one host, between hosts, outside and through a gateway."""

import resource
import subprocess
import time
from pathlib import Path

import pytest

from appswitch.dns.inquiries import MANY_CLIENTS
from appswitch.linux.network.device import QUEUE_LENGTH
from appswitch.linux.sockets.buffers import BUFFER_SIZE
from appswitch.relay.device_queue import MAX_BYTES
from appswitch.relay.other_hosts.host_queries import ATTEMPTS, RETRY_INTERVAL
from appswitch.relay.udp.bound_ports import MAX_ROWS
from support import modes
from support.program import wait_until
from support.settings import kinds
from system.gateway.edge import OUTSIDE4, Edge
from system.generators.signalling import stopped
from system.service.acting import Actor, source

pytestmark = pytest.mark.slow

PORT = 10000
PATHS = ("local", "hosts", "outside", "egress", "ingress")
_RMEM_MAX = int(Path("/proc/sys/net/core/rmem_max").read_text())
OWN_SETTING = [pytest.mark.extended, pytest.mark.not_in(*kinds.ALL, reason="is a variant with a setting of its own")]


def extended(*values):
    return [pytest.param(value, marks=pytest.mark.extended) for value in values]


@pytest.fixture(
    scope="module", params=["root", *(pytest.param(kind, marks=OWN_SETTING) for kind in ("user", "secure"))]
)
def edge(request, appswitch_command):
    """Return a cluster in which g1 is the egress gateway of a, and g2 is the ingress gateway."""
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    lab = Edge(appswitch_command, mode=modes.MODES[1] if request.param == "user" else None)
    try:
        secure = ["--secure"] if request.param == "secure" else []
        lab.begin(
            g1=("--egress-gateway", "--resolver", OUTSIDE4, *secure), g2=("--gateway", "eth1"), a=("--egress=gateway",)
        )
        yield lab
    finally:
        lab.close()


@pytest.fixture
def scaled(edge):
    """Return a function that lowers a load to what the machine's limits on buffers and open files allow."""
    buffers = 1 if edge.g1.mode.switch_owner.uid == 0 else 2 * _RMEM_MAX / BUFFER_SIZE
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[1] / 20000
    return lambda count: int(count * min(1, buffers, files))


@pytest.fixture
def program(actor_on):
    def start(host, name=None, **keywords):
        actor = actor_on(host, name, **keywords)
        actor(source("udp_load"))
        return actor

    return start


@pytest.fixture
def outsider(edge, python, actor_file):
    """Return an actor on the outside machine."""
    argv = [python, "-S", str(actor_file)]
    actor = Actor(edge[4].start(argv, "outsider", modes.MYSELF, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
    actor(source("udp_load"))
    yield actor
    actor.close()


@pytest.fixture
def peers(edge, program, outsider):
    """Return a function that starts a client with the address `to`, and a server with the `sockets` at its ports."""

    def start(path, port_count=1):
        bind = f"sockets = [roomy({PORT} + number) for number in range({port_count})]"
        if path == "ingress":
            server = program(edge.a, "published", options=[f"--expose={PORT}:{PORT}/udp", "--at=gateways"])
            server(bind)
            edge.g2.wait_service("published", PORT)
            wait_until(lambda: edge.g2.ask("status")["gateway"]["ports"], edge.g2.describe)
            outsider("to = '10.78.0.2'")
            return outsider, server
        client = program(edge.a if path == "egress" else edge.g1)
        if path in ("outside", "egress"):
            outsider(bind)
            client(f"to = {OUTSIDE4!r}")
            return client, outsider
        name = f"server{client.pid}"
        server = program(edge.g1 if path == "local" else edge.a, name)
        server(bind)
        wait_until(lambda: len(edge.g1.services(name)) >= min(port_count, MAX_ROWS), edge.g1.describe)
        client(f"to = gethostbyname({name!r})")
        return client, server

    return start


def assert_all_are_answered(client, server, count):
    """Reply only once all requests have arrived, so that every conversation must still exist."""
    assert server(f"len(requests := collect(sockets, {count}))") == count
    server("reply_all(requests)")
    assert client(f"len(collect(sockets, {count}))") == count


@pytest.mark.extended
@pytest.mark.parametrize("path", PATHS)
def test_a_burst_arrives_in_both_directions(peers, scaled, path):
    client, server = peers(path)
    client(f"send_all(sockets := [roomy()], to, [{PORT}], {scaled(3000)})")
    assert_all_are_answered(client, server, scaled(3000))


def test_a_burst_outlives_its_sender(edge, peers, scaled):
    client, server = peers("hosts")
    with stopped(edge.g1.role("relay")):
        client(f"send_all([roomy()], to, [{PORT}], {scaled(3000)})")
        client.close()
    assert server(f"len(collect(sockets, {scaled(3000)}))") == scaled(3000)


@pytest.mark.extended
@pytest.mark.parametrize("path", ["outside", *extended("local", "hosts", "egress", "ingress")])
def test_a_server_answers_thousands_of_clients(peers, scaled, path):
    client, server = peers(path)
    client(f"send_all(sockets := [roomy() for _ in range({scaled(5000)})], to, [{PORT}])")
    assert_all_are_answered(client, server, scaled(5000))


@pytest.mark.extended
@pytest.mark.parametrize("path", ["local", "hosts", "outside", "egress"])
def test_a_poller_hears_thousands_of_targets(peers, scaled, path):
    client, server = peers(path, scaled(5000))
    client(f"send_all(sockets := [roomy()], to, range({PORT}, {PORT + scaled(5000)}))")
    assert_all_are_answered(client, server, scaled(5000))


@pytest.mark.extended
def test_datagrams_for_ports_without_a_row_outlast_a_stall_of_their_host(edge, peers):
    count = MAX_ROWS + 100
    client, server = peers("hosts", count)
    with stopped(edge.a.role("relay")):
        client(f"send_all(sockets := [roomy()], to, range({PORT}, {PORT + count}))")
        time.sleep(3 * ATTEMPTS * RETRY_INTERVAL)  # the stall
    assert_all_are_answered(client, server, count)


@pytest.mark.extended
@pytest.mark.parametrize(
    ("direction", "count", "size"), [("out", 2 * QUEUE_LENGTH, 1), ("out", 1000, 60000), ("in", 20000, 1)]
)
def test_what_a_queue_cannot_hold_is_counted(edge, peers, direction, count, size):
    client, server = peers("outside")
    client(f"send_all(sockets := [roomy()], to, [{PORT}])")
    server("requests = collect(sockets, 1)")
    before = edge.g1.counters()["udp_dropped"]
    with stopped(edge.g1.role("relay")):
        if direction == "out":
            client(f"send_all(sockets, to, [{PORT}], {count}, {size})")
        else:
            server(f"reply_all(requests * {count})")
    receiver = server if direction == "out" else client
    receiver("arrived = 0")

    def unaccounted():
        arrived = receiver(f"(arrived := arrived + len(collect(sockets, {count}, 0)))")
        return count - arrived - (edge.g1.counters()["udp_dropped"] - before)

    wait_until(lambda: unaccounted() == 0, lambda: f"{unaccounted()} more datagrams to arrive or be counted")
    assert 0 < receiver("arrived") < min(count, 1.25 * MAX_BYTES / size)
    assert "a queue of the switch was full" in edge.g1.cli("status")


@pytest.mark.extended
@pytest.mark.parametrize("host", ["g1", *extended("a")])
def test_parallel_lookups_at_a_slow_resolver_succeed(edge, program, outsider, scaled, host):
    outsider("serve_dns(1)")
    count = scaled(2000)
    assert program(getattr(edge, host))(f"resolved(send_queries('{host}.test', {count}), {count})") == count


@pytest.mark.extended
@pytest.mark.parametrize("host", ["g1", "a"])
def test_many_lookups_outlast_a_backlog_of_the_resolver(edge, program, outsider, host):
    """The C library accepts an answer for 10 s."""
    outsider("serve_dns(5)")
    count = 2 * MANY_CLIENTS
    assert program(getattr(edge, host))(f"resolved(send_queries('{host}.backlog', {count}), {count})") == count


def test_a_retransmitted_query_shares_the_answer_of_the_original(edge, program, outsider):
    outsider("serve_dns(1)")
    client = program(edge.g1)
    before = edge.g1.counters()["dns_forwarded"]
    with stopped(edge.g1.role("relay")):
        client("sock = roomy(); [sock.sendto(query('repeated.test'), RESOLVER) for _ in range(3)]")
    assert client("resolved(sock, 3)") == 3
    assert edge.g1.counters()["dns_forwarded"] == before + 1


@pytest.mark.extended
@pytest.mark.parametrize("host", ["g1", "a"])
def test_floods_for_a_dead_zone_fail_no_other_programs_lookups(edge, program, outsider, host):
    outsider("serve_dns(0)")
    quiet, *flooders = (program(getattr(edge, host)) for _ in range(5))
    for number, flooder in enumerate(flooders):
        flooder(f"flood = send_queries('{host}{number}.dead', 2000)")
    for number in range(20):
        assert quiet(f"resolved(send_queries('{host}{number}.quiet', 50), 50)") == 50
