"""Programs that read an error closely, or ask who they are, get the native answers on one host and on two."""

import subprocess
from pathlib import Path

import pytest

from support.needs import need
from support.program import wait_until
from system.health.pools import restart
from system.service.acting import source

pytestmark = pytest.mark.slow

PTRACE = ("--generator", "ptrace")
KERNEL = ("--generator", "kernel")
WITH_KERNEL = pytest.param(KERNEL, marks=pytest.mark.not_in("user", reason="needs eBPF"))


@pytest.mark.extended
def test_java_reads_the_reply_of_a_server_that_has_closed(pair, actor_on):
    need("java")
    host, _ = pair
    server = actor_on(host, "stats")
    server("listener = listen(80)")
    java = host.base / "LateReader.java"
    java.write_text((Path(__file__).with_name("src") / java.name).read_text())
    client = host.run(["sh", "-c", f"java -XX:TieredStopAtLevel=1 {java} stats"], stdin=subprocess.PIPE)
    server("sock, _ = take(listener); sock.sendall(b'load 0.5'); sock.close()")
    client.stdin.close()
    assert client.wait() == 0, client
    assert "load 0.5" in client.output()


@pytest.mark.parametrize(("where", "options"), [(0, ()), (0, PTRACE), (1, ())], ids=["unix", "traced", "remote"])
def test_an_abort_is_a_reset_and_ends_other_threads_calls(pair, actor_on, where, options):
    name = f"aborting-{where}-{len(options)}"
    server = actor_on(pair[0], name, options=["--transport", "unix", *options])
    server(source("aborting"))
    server("listener = listen(80)")
    client = actor_on(pair[where], options=["--wait-for", name])
    results = {"nothing": [None], "recv": ["ECONNRESET", "EPIPE"], "send": ["ECONNRESET", "EPIPE"], "select": [True]}
    for use, expected in results.items():
        client(f"sock = call('{name}', 80)")
        server("sock, _ = take(listener)")
        assert server(f"abort_during('{use}', sock)") in expected
        assert client.errno("len(read_all(sock))") == "ECONNRESET", use
        assert server.errno("sock.getpeername()") == "ENOTCONN"


@pytest.mark.parametrize("transport", ["auto", "unix"])
def test_a_client_that_aborts_before_the_accept_can_connect_again(pair, actor_on, transport):
    server = actor_on(pair[0], "late", options=["--transport", transport])
    server("listener = listen(80)")
    client = actor_on(pair[0])
    client(source("aborting"))
    client("sock = call('late', 80); abort_during('nothing', sock)")
    assert server.errno("read_all(take(listener)[0])") == "ECONNRESET"
    client("sock.connect(('late', 80)); sock.sendall(b'whole'); sock.close()")
    assert server("read_all(take(listener)[0])") == "whole"


@pytest.mark.parametrize("options", [(), PTRACE, WITH_KERNEL], ids=["seccomp", "ptrace", "kernel"])
def test_fast_open_is_not_offered_and_its_option_is_harmless(pair, actor_on, options):
    program = actor_on(pair[0], options=options)
    assert program("open('/proc/sys/net/ipv4/tcp_fastopen').read()") == "0\n"
    program("greet(listen(80), 'hello'); TCP_FASTOPEN_CONNECT = 30")
    program("sock = socket(); sock.setsockopt(IPPROTO_TCP, TCP_FASTOPEN_CONNECT, 1); sock.connect(('127.0.0.1', 80))")
    assert program("read_all(sock)") == "hello"


@pytest.mark.extended
def test_a_node_that_joins_a_starting_seed_is_refused(pair, actor_on):
    seed = actor_on(pair[0], "ring", options=["--hostname=ring-1"])
    nodes = [actor_on(host, "ring", options=[f"--hostname=ring-{number}"]) for number, host in enumerate(pair, 2)]
    for node in nodes:
        node("greet(listen(7946, gethostname()), 'another node')")
    actor_on(pair[0], "ring")("greet(listen(5432), 'no node')")
    pair[1].wait_service("ring", 5432)
    for node in nodes:
        assert node("outcome('ring-1', 7946)") == "ECONNREFUSED"
        assert node("outcome('ring-1', 5432)") == "no node"
    assert actor_on(pair[0])("outcome('ring-1', 7946)") == "another node"  # as released
    seed("greet(listen(7946), 'seed')")
    for node in nodes:
        wait_until(lambda node=node: node("outcome('ring-1', 7946)") == "seed", lambda: "the seed")


@pytest.mark.extended
def test_a_bound_hostname_is_read_back(hosts, actor_on):
    [host] = hosts(1)
    host.up("--workers", "1")
    node = actor_on(host, "db", options=["--hostname=db-1"])
    own, shared = node("gethostbyname('db-1'), gethostbyname('db')")
    assert own != shared
    node("listener = listen(80, 'db-1'); bound = socket(); bound.bind(('db-1', 0))")
    node("udp = socket(type=SOCK_DGRAM); udp.bind(('db-1', 81)); other = listen(81, 'db')")
    node(f"mapped = listen(82, '::ffff:{own}')")
    node("client = call('db-1', 80, bind=('db-1', 0)); accepted, source = take(listener)")
    assert node("source[0]") == shared
    assert node.errno("listen(80)") == "EADDRINUSE"
    addresses = "[each.getsockname()[0] for each in (listener, bound, udp, client, accepted, mapped, other)]"
    expected = [own] * 5 + [f"::ffff:{own}", shared]
    assert node(addresses) == expected
    restart(host, "worker-0")
    assert node(addresses) == expected
    host.cli("down", "--force")
    host.up("--workers", "1")
    assert node(addresses) == expected
    node("mapped.close()")
    assert node("listen(82, 'db').getsockname()[0]") == shared


@pytest.mark.not_in("user", reason="needs eBPF")
def test_a_kernel_listener_reads_its_hostname_back(pair, actor_on):
    node = actor_on(pair[0], "queue", options=["--hostname=queue-1", *KERNEL])
    node("listener = listen(85, 'queue-1'); greet(listener, 'hello')")
    assert node("listener.getsockname()[0]") == node("gethostbyname('queue-1')")
    assert node("[read_all(call(name, 85)) for name in ('queue', 'queue-1')]") == ["hello"] * 2
    assert [row["pid"] for row in pair[0].cli("ps", "--port", "85", "-o", "json")] == [node.pid]


def test_flows_names_hostname_for_a_client_that_is_led_to_itself(pair, actor_on):
    host, _ = pair
    actor_on(host, "driver")("listener = listen(7077)")
    client = actor_on(host, "executor")
    for address in "'executor', 7077", "'executor', 7078", "'127.0.0.1', 7077":
        assert client.errno(f"call({address})") == "ECONNREFUSED"

    def flows():
        return [flow for flow in host.cli("flows", "-o", "json") if flow["client"] == "executor"]

    wait_until(lambda: len(flows()) == 3, lambda: "three refusals")
    hinted = [(flow["destination"], flow["port"]) for flow in flows() if "--hostname" in flow["rule"]]
    assert hinted == [(client("gethostbyname('executor')"), 7077)]


@pytest.mark.extended
def test_a_server_sees_each_open_connection_from_another_port(hosts, actor_on):
    near, far = lab = hosts(2)
    lab.up("--workers", "1")
    server = actor_on(near, "sessions")
    server("listener = listen(80); kept = []")

    def connect(host, *options):
        client = actor_on(host, "api", options=["--wait-for", "sessions", *options])
        client("sock = call('sessions', 80, bind=('', 40000))")
        server("sock, peer = take(listener); kept.append(sock)")
        assert server("sock.getpeername() == peer")
        return server("peer[1]")

    for first, second in ((far,), (near,)), ((near,), (far,)), ((near, "--transport", "unix"), (near,)):
        server("kept.clear(); sock = None")
        assert connect(*first) == 40000, "a closed connection does not keep its port"
        substitute = connect(*second)
        assert substitute != 40000
    restart(near, "worker-0")
    assert server("[each.getpeername()[1] for each in kept]") == [40000, substitute]
    assert connect(far) not in (40000, substitute)
    server("kept.clear()")
    assert connect(far) == 40000
