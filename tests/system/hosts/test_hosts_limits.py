"""Real switches past lowered limits."""

import socket
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from appswitch.linux.sockets.sockopt import IP_MTU_DISCOVER, PMTUDISC_DO
from support.constants import environment_with
from support.program import DEADLINE, wait_until
from system.health.pools import restart
from system.secure.using import LEAN, TUNNEL_PORT, need_wireguard
from system.service.acting import source
from system.service.loads import footprint

pytestmark = pytest.mark.slow

#: Names the constants that limit a cache.
CACHE_LIMITS = Path(__file__).with_name("cache_limits.txt")


@pytest.fixture
def program(actor_on):
    def start(host, name, **keywords):
        actor = actor_on(host, name, **keywords)
        actor(source("past_limits"))
        return actor

    return start


@pytest.mark.extended
def test_no_result_depends_on_the_size_of_a_cache(hosts, program, tmp_path):
    lowered = dict.fromkeys(CACHE_LIMITS.read_text().split(), 2)
    environment = environment_with(tmp_path, lowered)
    here, there = lab = hosts(2)
    here.up("--node-interface", "eth0", "--workers", "1", env=environment)
    there.up("--join", here.token(), "--workers", "1", env=environment)
    ports, servers = (81, 82, 83), [(here, "near"), (there, "far"), (here, "both"), (there, "both")]
    for host, name in servers:
        program(host, name, tags=["group=shop"])(f"serve({name!r}, {ports})")
    lab.await_same_tables(lambda rows: len(rows) == 2 * len(ports) * len(servers))
    clients = [program(here, f"client-{number}", tags=["group=shop"]) for number in range(3)]
    intruder = program(here, "intruder", tags=["group=guests"])
    services = [(name, port) for port in ports for _, name in servers] * 2
    for client in clients * 2:
        for ask, denial in ("over_tcp", "EACCES"), ("over_udp", "EHOSTUNREACH"):
            assert client(f"visit({ask}, {services})") == [f"{name}:{port}" for name, port in services]
            assert set(intruder(f"visit({ask}, {services})")) == {denial}


@pytest.mark.extended
def test_open_connections_keep_their_source_ports_to_themselves(hosts, program, tmp_path):
    [host] = hosts(1)
    # A sweep skips programs with few new connections. That threshold must be far below the number of ports.
    lowered = {"trap.addresses.source_ports.PORTS": range(40000, 40032), "trap.inspection.live_ends.MIN_NEW_ENDS": 1}
    host.up("--workers", "1", env=environment_with(tmp_path, lowered))
    program(host, "shop")("tell_ports(listen(80, '::')); idle = listen(81, '::', backlog=64)")
    client = program(host, "client")
    client("shop = getaddrinfo('shop', 80, AF_INET)[0][4][0]; kept = [call(shop, 81) for _ in range(12)]")
    taken = set(client("[sock.getsockname()[1] for sock in kept]"))
    assert len(taken) == 12
    assert not taken & set(client("visible_ports(shop, 100)"))
    for _ in range(3):
        host.check(["true"], name="client", status=0)
        assert not taken & set(client("visible_ports(shop, 20)"))
    restart(host, "worker-0")
    assert not taken & set(client("visible_ports(shop, 100)"))
    assert client("len([call(shop, 81) for _ in range(40)])") == 40, "connects succeed when no port is free"


@pytest.mark.extended
def test_counters_that_wrap_around_spare_an_open_listener(hosts, program, tmp_path):
    [host] = hosts(1)
    lowered = {"trap.events._HANDLES": range((1 << 31) - 64, 1 << 31)}
    host.up("--workers", "1", env=environment_with(tmp_path, lowered))
    server, client = program(host, "shop"), program(host, "client")
    server("greet(listen(80), 'first')")
    for _ in range(100):
        server("listen(81).close()")
        assert client("hear('shop', 80)") == "first"


@pytest.mark.extended
@pytest.mark.parametrize(
    "option",
    ["IPPROTO_TCP, TCP_KEEPCNT, 3", "IPPROTO_IP, IP_TTL, 3"],
    ids=["core", "python"],
)
@pytest.mark.not_in("restart", reason="its set-up raises a counter that a restart resets")
def test_forgotten_socket_options_are_counted(hosts, program, tmp_path, option):
    [host] = hosts(1)
    lowered = {"trap.program.MAX_TRACKED_SOCKETS": 8, "relay.dont_fragment.MAX_OPTIONS": 8}
    host.up("--workers", "1", env=environment_with(tmp_path, lowered))
    program(host, "shop")("idle = listen(80)")
    client = program(host, "client")
    client("many = [socket() for _ in range(10)]")
    client(f"for sock in many: sock.setsockopt({option})")
    client("for sock in many: sock.connect(('shop', 80))")
    assert client(f"[sock.getsockopt(*({option})[:2]) for sock in many[2:]]") == [3] * 8
    assert host.counters()["tcp_options_evicted"] == 2

    def exceed_udp_limit():
        client("many.append(sock := socket(type=SOCK_DGRAM)); sock.bind(('', 0))")
        client(f"sock.setsockopt(IPPROTO_IP, {IP_MTU_DISCOVER}, {PMTUDISC_DO})")
        return host.counters()["udp_options_evicted"]

    wait_until(exceed_udp_limit, host.describe)
    assert "udp_options_evicted" in host.cli("status")


@pytest.mark.extended
def test_a_worker_frees_the_programs_that_have_exited(hosts):
    [host] = hosts(1)
    host.up("--workers", "1")
    kibibytes = []
    for count in (80, 200):
        for _ in range(count):
            host.check(["true"], status=0)
        kibibytes.append(footprint(host.role("worker-0"))[0])
    assert kibibytes[1] - kibibytes[0] < 512  # each program leaves about 10 KiB until it is collected


@pytest.mark.extended
def test_only_the_oldest_silent_connection_to_a_link_is_given_up(hosts, actor_on, tmp_path):
    [host] = hosts(1)
    lowered = {
        "features.apps.worker.program_urls.MAX_RETAINED": 4,
        "features.apps.worker.waiting_clients.MAX_READING": 4,
    }
    host.up("--workers", "1", env=environment_with(tmp_path, lowered))
    site, client = actor_on(host, "site", options=["--open=8000:8000"]), actor_on(host, "client")
    for actor in (site, client):
        actor(source("links"))
    site("serve(listen(8000), 'site')")
    client("gethostbyname('site.localhost'); burst = [call('127.0.0.1', 8000) for _ in range(5)]")
    results = client("[outcome_of(lambda: request(sock, 'site.localhost')) for sock in burst]")
    assert [result.startswith("site ") for result in results] == [False] + [True] * 4


@pytest.mark.security
@pytest.mark.not_in("user", reason="a secure cluster needs root")
def test_silent_tls_connections_do_not_keep_a_host_from_joining(hosts, tmp_path):
    need_wireguard()
    admin, member = lab = hosts(2)
    lowered = {"features.secure.router.tls.MAX_CONNECTIONS": 4}
    admin.up("--node-interface", "eth0", "--secure", *LEAN, env=environment_with(tmp_path, lowered))
    token, connect = admin.token(), partial(socket.create_connection, (admin.address, TUNNEL_PORT), DEADLINE)
    with ExitStack() as stack:
        oldest, *_ = [stack.enter_context(member.namespace.call(connect)) for _ in range(8)]
        assert oldest.recv(1) == b""
        member.up("--join", token, *LEAN)
    lab.await_members()
