"""A full accept queue only delays clients, by every way in. The switches have lowered limits and timeouts.

The crowds arrive before their ports can hold them back, which test_gateway_backlogged_clients.py is about.
"""

import platform
import re
import select
import socket
from contextlib import ExitStack, nullcontext

import pytest

from appswitch.peer.header.proxy2 import SIGNATURE
from support.constants import environment_with
from support.policies import apply, rule
from support.program import DEADLINE, wait_until
from system.gateway.edge import await_open
from system.generators.signalling import stopped
from system.hosts.by_hand import row_of
from system.kernel.using import KERNEL, need_hooks
from system.service.acting import source

pytestmark = pytest.mark.slow

CROWD = 300
PENDING = 8
MAX_WAITERS = 400
TIMEOUT = 0.3
REQUEST = b"GET / HTTP/1.1\r\nHost: opened.localhost\r\n\r\n"


@pytest.fixture(scope="module")
def lab_environment(tmp_path_factory):
    lowered = {
        "peer.dialer.LAST_TIMEOUT": TIMEOUT,
        "trap.inbound.lingering.LINGER": TIMEOUT,
        "peer.backlog_waiters.MAX_WAITERS": MAX_WAITERS,
        "gateway.limits.MAX_PENDING": PENDING,
        "features.apps.worker.waiting_clients.MAX_READING": CROWD,
        "features.apps.worker.waiting_clients.TIMEOUT": 10 * DEADLINE,
        "features.apps.worker.program_urls.MAX_RETAINED": 4,
    }
    return environment_with(tmp_path_factory.mktemp("constants"), lowered)


@pytest.fixture(scope="module")
def edge(lab):
    lab.begin(g1=("--gateway", "eth1"), a=("--workers", "1"))
    return lab


@pytest.fixture
def program(actor_on):
    def start(host, name, *options):
        actor = actor_on(host, name, options=options)
        actor(source("crowds"))
        return actor

    return start


@pytest.fixture
def server(edge, program):
    """Start a program whose listener `l` has room for one connection, and wait until the gateway knows it."""

    def start(host, name, *options):
        actor = program(host, name, *options)
        actor("l = listen(80, backlog=0)")
        wait_until(lambda: edge.g1.services(name, 80), edge.g1.describe)
        return actor

    return start


@pytest.fixture
def crowd():
    """Connect clients that are outside AppSwitch, while the process `pause` is stopped."""

    def connect(namespace, address, count=CROWD, *, pause=0):
        wait_until(lambda: namespace.do("ss", "-Hltn", f"sport = {address[1]}"), lambda: f"a listener at {address}")
        with stopped(pause) if pause else nullcontext():
            return namespace.call(
                lambda: [stack.enter_context(socket.create_connection(address, DEADLINE)) for _ in range(count)]
            )

    with ExitStack() as stack:
        yield connect


def await_in_kernel(host, port, count):
    """Wait until so many connections are in the kernel's queue of a port."""

    def length():
        return sum(int(line.split()[1]) for line in host.namespace.do("ss", "-Hltn", f"sport = {port}").splitlines())

    wait_until(lambda: length() == count, lambda: f"{count} connections in the kernel's queue, not {length()}")


def assert_served_after_timeouts(server, socks):
    poll = select.poll()
    for sock in socks:
        poll.register(sock, select.POLLIN)
    assert not poll.poll(3 * TIMEOUT * 1000)
    server(f"served = greet_next(l, {len(socks)})")
    assert {sock.recv(100) for sock in socks} == {b"hello"}


@pytest.fixture
def waiting(edge, server, program):
    """Return a server, and a program on another host whose `socks` wait for it. Two of them have left the kernel."""

    def start(name):
        full = server(edge.a, name)
        client = program(edge.g1, "client")
        port = row_of(edge.a, name).real[1]
        with stopped(edge.a.role("worker-0")):
            client(f"socks = connect_all({name!r}, 80, {CROWD})")
            await_in_kernel(edge.a, port, CROWD)
        await_in_kernel(edge.a, port, CROWD - 2)
        return full, client

    return start


@pytest.mark.extended
def test_clients_of_another_host_wait_in_the_kernel_and_outlast_a_drain(edge, waiting):
    full, client = waiting("drained")
    edge.a.control("drain", "drained")
    full("greet(l, 'hello')")
    assert client("greetings(socks)") == {"hello": CROWD}


def test_a_new_policy_applies_to_waiting_clients(edge, waiting):
    full, client = waiting("ruled")
    apply(edge.a, "default = 'allow'\n" + rule("deny", server="name = 'ruled'"))
    full("greet(l, 'hello')")
    assert client("greetings(socks)") == {"hello": 2, "ECONNRESET": CROWD - 2}


@pytest.mark.not_in("restart", reason="its set-up leaves clients waiting at a port that `down` closes")
def test_clients_of_another_host_take_source_ports_of_both_parities(edge, waiting):
    """The kernel would otherwise search half of the range in vain for each connect, once that half is taken."""
    if tuple(map(int, re.findall(r"\d+", platform.release())[:2])) < (6, 8):
        pytest.skip("needs Linux 6.8")
    waiting("spread")
    lines = edge.g1.namespace.do("ss", "-Htn", f"dport = {row_of(edge.a, 'spread').real[1]}").splitlines()
    assert {int(line.split()[3].rpartition(":")[2]) % 2 for line in lines} == {0, 1}


@pytest.mark.not_in("user", reason="needs eBPF")
@pytest.mark.not_in("restart", reason="its set-up leaves clients waiting at a port that `down` closes")
@pytest.mark.also_secure
def test_a_request_that_overtakes_its_header_is_not_reset(edge, waiting):
    """Under a SYN cookie, the header is lost as it would be at a full queue, and the request behind it arrives."""
    full, client = waiting("crowded")
    full(f"served = greet_next(l, {CROWD})")
    port = row_of(edge.a, "crowded").real[1]
    namespace = edge.a.namespace
    namespace.sysctl("net/ipv4/tcp_syncookies", 2)
    namespace.drop(f"tcp dport {port} tcp flags & syn == 0 @ih,0,32 0x{SIGNATURE[:4].hex()}")
    try:
        client("s = socket(); s.setsockopt(IPPROTO_TCP, TCP_NODELAY, 1); s.connect(('crowded', 80)); s.send(b'ping')")
        wait_until(lambda: namespace.dropped() > 1 or client("events(s, select.POLLIN, 0)"), lambda: "a retransmission")
    finally:
        namespace.pass_all()
        namespace.sysctl("net/ipv4/tcp_syncookies", 1)
    assert client("s.getsockopt(SOL_SOCKET, SO_ERROR)") == 0
    assert full("take(l)[0].recv(10).decode()") == "ping"


@pytest.mark.extended
@pytest.mark.not_in("restart", reason="its set-up leaves clients waiting at a port that `down` closes")
def test_waiting_clients_pass_to_a_successor_that_is_slow_too(edge, waiting, server):
    old, client = waiting("reloaded")
    port = row_of(edge.a, "reloaded").real[1]
    new = server(edge.a, "reloaded")
    old.close()
    await_in_kernel(edge.a, port, CROWD - 3)
    assert not client(f"events(socks[-1], select.POLLIN, {3 * TIMEOUT})")
    new("greet(l, 'hello')")
    assert client("greetings(socks)")["hello"] == CROWD - 1  # one was in the old listener's own queue


@pytest.mark.not_in("restart", reason="its set-up leaves clients waiting at a port that `down` closes")
def test_clients_of_a_gateway_wait_for_its_own_host(edge, server, crowd):
    full = server(edge.g1, "near", "--expose", "8001:80", "--at", "gateways")
    socks = crowd(edge.g1.namespace, ("10.78.0.1", 8001), 50, pause=edge.g1.role("gateway"))
    await_in_kernel(edge.g1, 8001, 50 - 1 - PENDING)
    assert_served_after_timeouts(full, socks)
    await_open(edge.g1, 0, 0)


def test_clients_of_a_gateway_wait_while_another_host_drops_their_handshakes(edge, server, crowd):
    edge.a.namespace.sysctl("net/core/somaxconn", 2 * PENDING)
    try:
        full = server(edge.a, "far", "--expose", "8002:80", "--at", "gateways")
    finally:
        edge.a.namespace.sysctl("net/core/somaxconn", 4096)
    assert_served_after_timeouts(full, crowd(edge.g1.namespace, ("10.78.0.1", 8002), 60, pause=edge.g1.role("gateway")))


def test_the_waiting_clients_of_a_gateway_go_to_a_new_instance(edge, server, crowd):
    options = "--expose", "8003:80", "--at", "gateways"
    server(edge.g1, "moved", *options)
    _, *socks = crowd(edge.g1.namespace, ("10.78.0.1", 8003), 20, pause=edge.g1.role("gateway"))
    await_in_kernel(edge.g1, 8003, len(socks) - PENDING)
    server(edge.a, "moved", *options)("greet(l, 'hello')")
    assert {sock.recv(100) for sock in socks} == {b"hello"}


@pytest.mark.not_in("restart", reason="its set-up leaves clients waiting at a port that `down` closes")
def test_clients_of_an_opened_port_wait_and_do_not_block_other_names(edge, server, crowd):
    full = server(edge.a, "opened", "--open", "8004:80")
    oldest, *socks = crowd(edge.a.namespace, ("127.0.0.1", 8004), CROWD + 1)
    assert oldest.recv(1) == b""  # one silent client too many
    for sock in socks:
        sock.sendall(REQUEST)
    other = server(edge.a, "other", "--open", "8004:80")
    [sock] = crowd(edge.a.namespace, ("127.0.0.1", 8004), 1)
    sock.sendall(REQUEST.replace(b"opened", b"other"))
    other("take(l)[0].close()")
    assert_served_after_timeouts(full, socks)


@pytest.mark.not_in("restart", reason="its set-up leaves clients waiting at a port that `down` closes")
@pytest.mark.not_in("user", reason="a forwarded port serves only its user, and the test's clients are root's")
def test_clients_that_expect_a_greeting_wait_at_a_forwarded_port(edge, program, crowd):
    full = program(edge.a, "forwarded", "--forward")
    full("l = listen(8005, backlog=0)")
    assert_served_after_timeouts(full, crowd(edge.a.namespace, ("127.0.0.1", 8005), 5))


def test_a_program_may_open_many_connections_to_a_link_before_it_sends(edge, server, program):
    full = server(edge.a, "opened", "--open", "8006:80")
    client = program(edge.a, "client")
    client("gethostbyname('opened.localhost'); socks = connect_all('127.0.0.1', 8006, 20)")
    client(f"for sock in socks: sock.sendall({REQUEST})")
    full("served = greet_next(l, 20)")
    assert client("greetings(socks)") == {"hello": 20}


@pytest.mark.extended
def test_clients_wait_for_a_server_of_the_kernel_generator(edge, server, crowd):
    need_hooks()
    full = server(edge.a, "hooked", *KERNEL, "--expose", "8007:80")
    assert_served_after_timeouts(full, crowd(edge.a.namespace, ("127.0.0.1", 8007), 2, pause=edge.a.role("worker-0")))


@pytest.mark.extended
def test_a_worker_keeps_descriptors_for_other_services(edge, server, program, crowd):
    full = server(edge.a, "opened", "--open", "8008:80")
    other = server(edge.a, "other")
    client = program(edge.a, "client")
    client(f"socks = connect_all('opened', 80, {MAX_WAITERS + 10}); few = connect_all('other', 80, 5)")
    [sock] = crowd(edge.a.namespace, ("127.0.0.1", 8008), 1)
    sock.sendall(REQUEST)
    assert sock.recv(12) == b"HTTP/1.1 503"
    other("greet(l, 'hello')")
    assert client("greetings(few)") == {"hello": 5}
    full("greet(l, 'hello')")
    assert client("greetings(socks)") == {"hello": 1 + MAX_WAITERS}
