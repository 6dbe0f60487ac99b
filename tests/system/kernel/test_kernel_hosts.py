"""The kernel generator between hosts: the TCP option, and the fallback wherever that does not get through."""

import os
import signal
import socket
import time
from contextlib import closing

import pytest

from support.delay import slow_link
from support.hosts import Hosts
from support.policies import apply, rule
from support.program import DEADLINE, wait_until
from support.released import Versions, use
from system.gateway.edge import GATEWAY, OUTSIDE4, Edge
from system.kernel.using import await_flow, await_transport, need_hooks, real_port, transport, with_checksum

pytestmark = pytest.mark.slow

_SYN, _RESET, _ACK = 2, 4, 16
_MATCHES_OPTION = "tcp flags syn tcp option 253 exists"


@pytest.fixture(scope="module")
def pair(appswitch_command):
    need_hooks()
    with closing(Hosts(2, appswitch_command)) as lab:
        lab.up("--workers", "1")
        yield lab


def connect(host, client, server, name, path):
    """Both ends see the same virtual addresses, and the connection takes this path."""
    wait_until(lambda: client(f"outcome_of(lambda: call({name!r}, 80).close())") is None, lambda: str(host.services()))
    if path:
        await_transport(host, client, name, path)
    client(f"sock = call({name!r}, 80); sock.send(b'!')")
    server("while (taken := take(web)[0]) and outcome_of(lambda: taken.recv(1)) != b'!': pass")
    plain = lambda story: [[address.removeprefix("::ffff:"), port] for address, port in story]  # noqa: E731
    assert plain(server("story(taken)")) == plain(client("story(sock)"))[::-1]


@pytest.mark.security
@pytest.mark.parametrize("path", ["kernel", "fallback"])
def test_cut_tells_apart_the_programs_of_one_virtual_host(pair, kernel_on, udp_on, path):
    one, two = pair
    server = (kernel_on if path == "kernel" else udp_on)(two, "shop", tags=["part=api"])
    client = kernel_on(one, "shop", tags=["part=web"])
    for host in pair:
        udp_on(host, "shop", tags=["part=other"])
    server("web = listen(80, backlog=512)")
    connect(one, client, server, "localhost", None)
    await_transport(one, client, "localhost", path)
    connect(one, client, server, "localhost", None)
    try:
        only = "default = 'deny'\n" + rule("allow", "tag = 'part=web'", "tag = 'part=api'")
        assert not apply(one, only, "--cut").stderr
        client("sock.send(b'?')")
        assert server("taken.recv(1).decode()") == "?"
        apply(one, "default = 'allow'\n" + rule("deny", "tag = 'part=web'", "tag = 'part=api'"), "--cut")
        assert client("outcome_of(lambda: sock.recv(1).decode())") in ("", "ECONNRESET")
    finally:
        apply(one, "default = 'group'\n")


@pytest.mark.extended
def test_programs_of_each_generator_reach_each_other(pair, kernel_on, udp_on):
    one, two = pair
    servers = {"k": kernel_on(two, "k", ip="10.9.0.1"), "s": udp_on(two, "s"), "k6": kernel_on(two, "k6", ip="fd09::1")}
    for server in servers.values():
        server("web = listen(80, '::', backlog=512); u = udp(80); echo(u)")
    client, of_ipv6, plain = kernel_on(one), kernel_on(one, ip="fd09::2"), udp_on(one)
    with slow_link(two.namespace, 0.05):
        connect(one, client, servers["k"], "k", "kernel")
        connect(one, client, servers["s"], "s", "fallback")
    connect(one, client, servers["k6"], "k6", "kernel")
    connect(one, of_ipv6, servers["k6"], "k6", "fallback")
    connect(one, plain, servers["k"], "k", None)
    connect(one, kernel_on(one, "k"), servers["k"], "127.0.0.1", "kernel")
    await_flow(one, service="k", transport="kernel", host=two.ask("status")["cluster"]["name"])
    await_flow(one, service="s", transport="fallback")
    assert client("ask('k', 80)") == "?"


@pytest.mark.extended
def test_the_option_crosses_hosts(pair, kernel_on):
    """Also under a new key."""
    one, two = pair
    server, client = kernel_on(two, "web"), kernel_on(one)
    server("web = listen(80, backlog=512)")
    connect(one, client, server, "web", "kernel")
    keys = lambda: {row["key"] for row in one.cli("key", "list", "-o", "json")}  # noqa: E731
    [old] = keys()
    one.cli("key", "add")
    [new] = keys() - {old}
    for step in (("use", new), ("remove", old)):
        one.cli("key", *step)
        assert transport(one, client, "web") == "kernel"


@pytest.mark.extended
def test_a_path_that_strips_the_option_falls_back(pair, kernel_on):
    one, two = pair
    server, client = kernel_on(two, "web"), kernel_on(one)
    server("web = listen(80, backlog=512)")
    connect(one, client, server, "web", "kernel")
    two.namespace.drop("tcp flags syn reset tcp option 253", verdict="accept")
    try:
        connect(one, client, server, "web", "fallback")
        server("fresh = listen(81)")  # not marked as down, so only the probe can tell
        one.wait_service("web", 81)
        wait_until(lambda: "lose their TCP option" in one.cli("logs"), lambda: "the warning")
        assert transport(one, client, "web", 81) == "fallback"
    finally:
        two.namespace.pass_all()


@pytest.mark.security
def test_the_gate_checks_the_proof(pair, kernel_on):
    """SYNs are held back at the server's host, and then sent again: as they were, changed, twice, and late."""
    one, two = pair
    server, client = kernel_on(two, "web", ip="10.9.0.1"), kernel_on(one)
    server("web = listen(80, backlog=512)")
    connect(one, client, server, "web", "kernel")
    port = real_port(two, server, "web")
    raw = one.namespace.call(lambda: socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_TCP))
    wire = two.namespace.call(lambda: socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(0x800)))

    def segments(sock, at, number):
        sock.settimeout(DEADLINE)
        while packet := sock.recv(2048):
            if packet[9] == socket.IPPROTO_TCP and int.from_bytes(packet[20 + at : 22 + at]) == number:
                yield bytearray(packet[20:])

    def answer(segment, source_port):
        raw.sendto(with_checksum(source_port.to_bytes(2) + segment[2:], one.address, two.address), (two.address, 0))
        return next(segments(raw, 2, source_port))[13]

    with raw, wire:
        two.namespace.drop(f"tcp dport {port} tcp sport > 1000 {_MATCHES_OPTION}")
        try:
            client("waiting = [begin_call('10.9.0.1', 80) for _ in range(2)]")
            syns = (segment for segment in segments(wire, 2, port) if segment[13] == _SYN and segment[0] > 3)
            late, made = next(syns), time.monotonic()
            for number, syn in enumerate(syns):  # on a busy machine a proof may expire before its turn
                for at in (4, -16, -12, -10, -1):  # the sequence number, the client's address, port and form, the proof
                    changed = bytearray(syn)
                    changed[at] ^= 1
                    assert answer(changed, 100 + at) == _RESET | _ACK
                if answer(syn, 200 + number) == _SYN | _ACK:
                    break
            assert answer(syn, 300) == _RESET | _ACK
            time.sleep(max(0.0, made + 3.5 - time.monotonic()))  # only time can make a proof expire
            assert answer(late, 301) == _RESET | _ACK
        finally:
            two.namespace.pass_all()


@pytest.mark.extended
def test_a_port_that_was_just_announced(pair, kernel_on):
    """As FTP does. The row is held back until the client has connected."""
    one, two = pair
    server, client = kernel_on(two, "web", ip="10.9.0.1"), kernel_on(one)
    server("greet(listen(80), 'hello')")
    wait_until(lambda: client("outcome('10.9.0.1', 80)") == "hello", lambda: str(one.services()))
    assert client("outcome('10.9.0.1', 81)") == "ECONNREFUSED"
    ports = iter(range(40000, 50000))

    def reaches():
        os.kill(router := one.role("router"), signal.SIGSTOP)
        try:
            server(f"greet(listen({(port := next(ports))}), 'new')")
            client(f"sock = call('10.9.0.1', {port})")
        finally:
            os.kill(router, signal.SIGCONT)
        return client("outcome_of(lambda: read_all(sock))") == "new"

    wait_until(reaches, lambda: "an answer of the other host in time")


@pytest.mark.extended
def test_a_full_port_range(hosts, kernel_on):
    [host] = hosts(1)
    host.up("--node-interface", "eth0", "--port-range", "40000-40005")
    program = kernel_on(host, "many")
    program("[greet(listen(port), 'hello') for port in range(1000, 1008)]")
    assert program("[hear('many', port) for port in range(1000, 1008)]") == ["hello"] * 8
    assert "--port-range is full" in host.cli("logs")


@pytest.mark.extended
def test_a_silent_backend_fails_once(pair, kernel_on):
    one, two = pair
    server, client = kernel_on(two, "web", ip="10.9.0.1"), kernel_on(one)
    server("web = listen(80, reuse=SO_REUSEPORT); greet(web, 'a'); greet(listen(80, reuse=SO_REUSEPORT), 'b')")
    one.wait_service("web", count=2)
    await_transport(one, client, "web", "kernel")
    two.namespace.drop(f"tcp dport {real_port(two, server, 'web')}")
    try:
        assert sorted(client("[outcome('10.9.0.1', 80) for _ in range(6)]")) == ["ETIMEDOUT", *"bbbbb"]
    finally:
        two.namespace.pass_all()


@pytest.mark.extended
@pytest.mark.parametrize("verdict", ["reject with tcp reset", "reject with icmp port-unreachable"])
def test_a_backend_that_refuses_fails_once(pair, kernel_on, verdict):
    one, two = pair
    first, second, client = kernel_on(two, "web", ip="10.9.0.1"), kernel_on(two, "web", ip="10.9.0.1"), kernel_on(one)
    first("web = listen(80); greet(web, 'a')")
    second("greet(listen(80), 'b')")
    one.wait_service("web", count=2)
    await_transport(one, client, "web", "kernel")
    two.namespace.drop(f"tcp dport {real_port(two, first, 'web')}", verdict=verdict)
    try:
        with slow_link(two.namespace, 0.02):  # an immediate ICMP error counts only when the SYN is repeated
            assert sorted(client("[outcome('10.9.0.1', 80) for _ in range(6)]")) == ["ECONNREFUSED", *"bbbbb"]
    finally:
        two.namespace.pass_all()


@pytest.mark.extended
@pytest.mark.parametrize("generator", ["kernel", "default"])
def test_an_abandoned_connect_is_no_failure_of_the_backend(pair, kernel_on, udp_on, generator):
    one, two = pair
    make = kernel_on if generator == "kernel" else udp_on
    client, servers = make(one), [make(two, "web", ip="10.9.0.1") for _ in range(2)]
    for word, server in zip("ab", servers, strict=True):
        server(f"greet(listen(80), {word!r})")
    one.wait_service("web", count=2)
    if generator == "kernel":
        await_transport(one, client, "web", "kernel")
    for ending in ("sock.close()", "sock.shutdown(SHUT_RDWR); sock.close()"):
        two.namespace.drop("tcp flags syn")
        try:
            client(f"sock, _ = begin_call('10.9.0.1', 80); {ending}")
        finally:
            two.namespace.pass_all()
        assert sorted(client("[outcome('10.9.0.1', 80) for _ in range(4)]")) == [*"aabb"]


@pytest.mark.extended
def test_a_host_of_the_previous_release(hosts, kernel_on, udp_on, appswitch_command, public):
    old, new = lab = hosts(2)
    use(old, Versions(appswitch_command, public).released)
    lab.up("--workers", "1")
    there, here = udp_on(old, "old"), kernel_on(new, "new")
    for actor in (there, here):
        actor("web = listen(80, backlog=512)")
    connect(new, here, there, "old", "fallback")
    connect(old, there, here, "new", None)


@pytest.mark.extended
def test_gateways(appswitch_command, kernel_on):
    with closing(Edge(appswitch_command)) as edge:
        edge.begin(g1=GATEWAY, a=("--egress", "gateway"))
        program = kernel_on(edge.a, "web", options=["--expose", "8443:80", "--at", "gateways"])
        with closing(program), edge.server(OUTSIDE4, 443):
            program("web = listen(80)")
            assert program(f"hear('{OUTSIDE4}', 443)") == "10.78.0.1"
            await_flow(edge.a, destination=OUTSIDE4, transport="gateway")
            program("def tell():\n while True:\n  s, p = web.accept(); s.send(f'hi {p[0]} {p[1]}'.encode()); s.close()")
            program("threading.Thread(target=tell, daemon=True).start()")
            edge.await_word("hi", 8443)
