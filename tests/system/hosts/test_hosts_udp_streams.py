"""Streams between hosts move in batches and in the compiled core, and commands still apply to them.

system/core/fuzz_datagrams.py compares these paths packet by packet.
"""

import os
import signal
import socket
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from support.policies import apply, rule
from support.program import wait_until
from support.released import Versions, use
from system.gateway.edge import GATEWAY, OUTSIDE4, Edge
from system.health.pools import QUICK, await_states, restart, site

pytestmark = [pytest.mark.slow, pytest.mark.same_without_core]

STREAMS = (Path(__file__).parent / "src/udp_streams.py").read_text()
#: The datagrams that one `stream` sends.
LENGTH = 105
ROUND_TRIP = "outcome_of(lambda: talk(s, b'?'))"


def connect(lab, udp_on, address="10.40.9.1"):
    """Return a client on the first host, whose socket `s` talks to an echo server on the second, and that server."""
    server = udp_on(lab[1], "echo", ip=address)
    server(f"echo(udp(7, {address!r}))")
    lab[0].wait_service("echo", 7)
    client = udp_on(lab[0], "client", tags=["team=media"])
    client(STREAMS)
    client(f"s = udp(host={address!r}); s.connect(({address!r}, 7))")
    assert client("stream(s)")
    return client, server


def assert_streams_in_core(client, hosts):
    before = {host: host.counters()["core_datagrams"] for host in hosts}
    assert client("s.settimeout(TIMEOUT) or stream(s)")
    for host in hosts:
        assert host.counters()["core_datagrams"] - before[host] > LENGTH  # so in both directions


@pytest.mark.extended
@pytest.mark.parametrize("without", ["udp-core", "udp-batches"])
def test_a_stream_arrives_without_a_fast_path(hosts, udp_on, without):
    lab = hosts(2, env={"APPSWITCH_WITHOUT": without})
    lab.up()
    connect(lab, udp_on)
    counters = lab[0].counters()
    assert counters["core_datagrams"] == 0
    assert bool(counters["udp_batched"]) == (without == "udp-core")


@pytest.mark.extended
@pytest.mark.parametrize("address", ["10.40.9.1", "2001:db8:40:9::1"])
@pytest.mark.parametrize("without", ["", "tun", "vnet", "tun,vnet"])
def test_the_core_serves_each_kind_of_device(hosts, udp_on, without, address):
    lab = hosts(2, env={"APPSWITCH_WITHOUT": without})
    lab.up()
    client, _ = connect(lab, udp_on, address)
    assert_streams_in_core(client, lab)


@pytest.mark.security
@pytest.mark.also_secure
def test_commands_apply_to_a_conversation_in_the_core(hosts, udp_on):
    here, there = lab = hosts(2, env={"APPSWITCH_WITHOUT": ""})
    lab.up()
    client, server = connect(lab, udp_on)
    assert_streams_in_core(client, lab)
    assert here.counters()["udp_batched"]

    here.cli("fault", "add", "--to", "echo:7", "--refuse")
    assert client(ROUND_TRIP) == "ECONNREFUSED"
    here.cli("fault", "clear")
    assert_streams_in_core(client, lab)

    apply(here, rule("deny", "", "port = 7"), "--cut")
    assert client(ROUND_TRIP) == "EHOSTUNREACH"
    apply(here, rule("deny", "", "port = 8"))
    wait_until(
        lambda: client("outcome_of(lambda: s.settimeout(TIMEOUT) or s.send(b'?') and len(s.recv(9)))") == 1,
        here.describe,
    )
    assert_streams_in_core(client, lab)

    server.close()
    assert client(ROUND_TRIP) in ("ECONNREFUSED", "EHOSTUNREACH")
    assert [there.counters()[name] for name in ("udp_forged", "udp_replayed", "faults")] == [0, 0, 0]


@pytest.mark.extended
def test_a_conversation_in_the_core_leaves_an_unhealthy_instance(hosts, udp_on):
    here, there = lab = hosts(2, env={"APPSWITCH_WITHOUT": ""})
    lab.up()
    sites = {label: site(udp_on(there, "web", options=["--health", "http", *QUICK]), label) for label in "12"}
    await_states(here, "web", "up", "up", port=700)
    client = udp_on(here, "client")
    client("s = udp(); s.connect(('web', 700))")
    exchanges = "[s.send(b'?') and s.recv(9).decode() for _ in range(20)]"
    [first] = set(client(exchanges))
    assert here.counters()["core_datagrams"] > 20
    sites[first]("site.status = 503")
    await_states(here, "web", *("unhealthy" if label == first else "up" for label in sites), port=700)
    assert first not in client(exchanges)


@contextmanager
def stopped_relay(host):
    pid = host.role("relay")
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@pytest.mark.extended
@pytest.mark.not_in("secure", reason="wireguard-go drops the burst before it reaches the relay")
def test_the_core_counts_what_overflows_a_device_or_its_socket(hosts, udp_on):
    here, there = lab = hosts(2, env={"APPSWITCH_WITHOUT": ""})
    lab.up()
    client, _ = connect(lab, udp_on)

    def await_counted(total):
        wait_until(lambda: sum(map(here.counters().get, ("udp_sent", "udp_dropped"))) >= total, here.describe)

    with stopped_relay(there):
        for burst in (1, 2, 3):  # a veth pair holds too little of one burst to fill the other host's socket
            with stopped_relay(here):
                client("for _ in range(10000): s.send(bytes(2000))")
            await_counted(burst * 10000 + LENGTH)
    wait_until(lambda: there.counters()["udp_dropped"], there.describe)


@pytest.mark.extended
def test_a_stream_continues_after_a_crash_and_an_upgrade(hosts, udp_on):
    lab = hosts(2, env={"APPSWITCH_WITHOUT": ""})
    lab.up()
    client, _ = connect(lab, udp_on)
    for host in lab:
        restart(host, "relay")
        assert_streams_in_core(client, lab)
        host.cli("up", "--upgrade")
        assert_streams_in_core(client, lab)


@pytest.mark.extended
def test_a_stream_passes_through_a_gateway(appswitch_command, udp_on):
    with closing(Edge(appswitch_command, env={"APPSWITCH_WITHOUT": ""})) as edge:
        edge.begin(g1=GATEWAY, a=())
        with edge.server(OUTSIDE4, 7, socket.SOCK_DGRAM, lambda data, _: data):
            client = udp_on(edge.a, "client", options=["--egress", "gateway"])
            client(STREAMS)
            client(f"s = udp(); s.connect(({OUTSIDE4!r}, 7))")
            assert_streams_in_core(client, [edge.a])
            client.close()


@pytest.mark.extended
def test_a_released_host_exchanges_streams_with_the_core(hosts, udp_on, appswitch_command, public):
    new, old = lab = hosts(2)
    use(old, Versions(appswitch_command, public).released)
    lab.up()
    client, _ = connect(lab, udp_on)
    assert_streams_in_core(client, [new])
