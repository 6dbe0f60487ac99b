"""A full accept queue holds a client back in its connect(), by every way in. What it gives up never arrives."""

import errno
import os
import select
import shutil
import signal
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

from appswitch.linux.process import pidfd
from support.constants import environment_with
from support.needs import need
from support.policies import apply, rule
from support.program import DEADLINE, wait_until
from system.generators.signalling import pause
from system.hosts.by_hand import row_of
from system.service.paused_ports import await_pause, is_paused

pytestmark = pytest.mark.slow

MAX_PLACEHOLDERS = 4
#: Seconds for which a connect must stay in progress. One that is not held back succeeds in a millisecond.
PATIENCE = 0.3
#: Queues as many of the server's own connections as a backlog of 1 admits.
FILL = "own = [call('127.0.0.1', 80) for _ in range(2)]"
MAKE_ROOM = "for _ in own: take(l)[0].close()"


@pytest.fixture(scope="module")
def lab_environment(tmp_path_factory):
    lowered = {"trap.transports.backlogged_connects.MAX_PLACEHOLDERS": MAX_PLACEHOLDERS}
    return environment_with(tmp_path_factory.mktemp("constants"), lowered)


@pytest.fixture(scope="module")
def edge(lab):
    lab.begin(g1=("--gateway", "eth1"), a=("--workers", "1"))
    return lab


@pytest.fixture
def server(edge, actor_on):
    """Start a program whose listener `l` has room for two connections, and wait until both hosts know it."""

    def start(host, name, *options, **keywords):
        actor = actor_on(host, name, options=options, **keywords)
        actor("l = listen(80, '::', only6=0, backlog=1)")
        wait_until(lambda: edge.g1.services(name, 80) and edge.a.services(name, 80), edge.g1.describe)
        return actor

    return start


@pytest.fixture
def outsider():
    """Start a non-blocking connect outside AppSwitch."""

    def begin(namespace, address):
        family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        sock = stack.enter_context(namespace.call(lambda: socket.socket(family)))
        sock.setblocking(False)
        assert sock.connect_ex(address) == errno.EINPROGRESS
        return sock

    with ExitStack() as stack:
        yield begin


def is_connected(sock, timeout):
    return bool(select.select([], [sock], [], timeout)[1]) and not sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)


def begin_backlogged(client, name):
    """Start the connects `waiting` and `given_up`, see that they are held back, and close the second."""
    client(f"address = getaddrinfo({name!r}, 80, type=SOCK_STREAM)[0][4][0]")
    client("waiting, given_up = (begin_call(address, 80)[0] for _ in range(2))")
    assert client(f"select.select([], [waiting, given_up], [], {PATIENCE})[1]") == []
    assert client.errno("given_up.send(b'POST')") == "EAGAIN"
    client("given_up.close()")


def assert_only_one_arrives(full, client):
    full(MAKE_ROOM)
    assert client("events(waiting), pending_error(waiting), waiting.send(b'GET')") == [select.POLLOUT, None, 3]
    assert full("(taken := take(l)[0]).recv(9).decode()") == "GET"
    assert full("taken.getpeername()[1]") == client("waiting.getsockname()[1]")
    assert not full(f"events(l, select.POLLIN, {PATIENCE})")


def replace_worker(host, signal_number):
    os.kill(worker := host.role("worker-0"), signal_number)
    wait_until(lambda: host.role("worker-0") not in (0, worker), lambda: "another worker")


@pytest.mark.parametrize(
    ("ip", "options"),
    [
        pytest.param(None, [], id="default"),
        pytest.param("fd00:7::1", [], id="ipv6"),
        pytest.param(None, ["--egress=deny"], id="confined"),
        pytest.param(None, ["--generator=ptrace"], id="ptrace", marks=pytest.mark.extended),
    ],
)
def test_a_client_on_the_same_host(edge, server, actor_on, request, ip, options):
    name = f"near-{request.node.callspec.id}"
    full, client = server(edge.a, name, ip=ip), actor_on(edge.a, options=options)
    full(FILL)
    copied = edge.a.counters()["spliced"]
    begin_backlogged(client, name)
    assert_only_one_arrives(full, client)
    assert edge.a.counters()["spliced"] == copied


@pytest.mark.also_secure
@pytest.mark.not_in("restart", reason="it observes the worker that `down` ends")
def test_a_client_on_another_host(edge, server, actor_on):
    full, client = server(edge.a, "far"), actor_on(edge.g1)
    for _ in range(2):  # the C core admits the second
        client("call('far', 80).close()")
        full("take(l)[0].close()")
    full(FILL)
    await_pause(edge.a.role("worker-0"), row_of(edge.a, "far").real[1])
    begin_backlogged(client, "far")
    assert_only_one_arrives(full, client)


@pytest.mark.extended
@pytest.mark.not_in("restart", reason="it observes the worker that `down` ends")
def test_a_handshake_that_ends_while_its_port_is_paused_gives_a_working_connection(edge, server, actor_on):
    full, client = server(edge.a, "late"), actor_on(edge.g1)
    client("call('late', 80).close()")
    full("take(l)[0].close()")
    port = row_of(edge.a, "late").real[1]
    edge.a.namespace.drop(f"tcp dport {port} tcp flags & syn == 0")
    try:
        client("s = call('late', 80)")
        full(FILL)
        await_pause(edge.a.role("worker-0"), port)
    finally:
        edge.a.namespace.pass_all()
    wait_until(lambda: edge.a.namespace.do("ss", "-Htn", "state", "established", f"sport = {port}"), edge.a.describe)
    full(MAKE_ROOM)
    full("taken = take(l)[0]")
    client("s.send(b'GET')")
    assert full("taken.recv(9).decode()") == "GET"


@pytest.mark.parametrize(("address", "port"), [("127.0.0.1", 8001), ("::1", 8002)])
@pytest.mark.not_in("restart", reason="it observes the worker that `down` ends")
def test_a_client_at_a_published_port(edge, server, outsider, address, port):
    place = f"[{address}]" if ":" in address else address
    full = server(edge.a, f"published-{port}", f"--expose={place}:{port}:80")
    full(FILL)
    await_pause(edge.a.role("worker-0"), port)
    waiting, given_up = (outsider(edge.a.namespace, (address, port)) for _ in range(2))
    assert not is_connected(waiting, PATIENCE)
    assert not is_connected(given_up, 0)
    given_up.close()
    full(MAKE_ROOM)
    assert is_connected(waiting, DEADLINE)
    waiting.send(b"GET")
    assert full("take(l)[0].recv(9).decode()") == "GET"
    assert not full(f"events(l, select.POLLIN, {PATIENCE})")


@pytest.mark.extended
@pytest.mark.not_in("restart", reason="it observes the worker that `down` ends")
def test_a_published_port_admits_clients_for_another_instance(edge, server, outsider):
    server(edge.a, "pool", "--expose=8003:80")(FILL)
    await_pause(edge.a.role("worker-0"), 8003)
    server(edge.a, "pool", "--expose=8003:80")("greet(l, 'hello')")
    sock = outsider(edge.a.namespace, ("127.0.0.1", 8003))
    sock.settimeout(DEADLINE)
    assert sock.recv(9) == b"hello"


@pytest.mark.not_in("restart", reason="it observes the gateway process that `down` ends")
def test_a_client_of_a_gateway_behind_one_that_waits(edge, server, outsider):
    full = server(edge.g1, "gated", "--expose=8004:80", "--at=gateways")
    full(FILL)
    wait_until(lambda: edge.g1.namespace.do("ss", "-Hltn", "sport = 8004"), edge.g1.describe)
    assert is_connected(outsider(edge.outside, ("10.78.0.1", 8004)), DEADLINE)
    await_pause(edge.g1.role("gateway"), 8004)
    waiting = outsider(edge.outside, ("10.78.0.1", 8004))
    assert not is_connected(waiting, PATIENCE)
    full("greet(l, 'hello')")
    waiting.settimeout(DEADLINE)
    assert waiting.recv(9) == b"hello"


@pytest.mark.extended
@pytest.mark.not_in("restart", reason="it replaces the worker itself")
@pytest.mark.parametrize("signal_number", [signal.SIGTERM, signal.SIGKILL])
def test_clients_stay_backlogged_under_the_next_worker(edge, server, actor_on, signal_number):
    name = f"kept-{signal_number}"
    full, client = server(edge.a, name), actor_on(edge.a)
    full(FILL)
    begin_backlogged(client, name)
    port = row_of(edge.a, name).real[1]
    await_pause(edge.a.role("worker-0"), port)
    replace_worker(edge.a, signal_number)
    assert not client(f"events(waiting, timeout={PATIENCE})")
    await_pause(edge.a.role("worker-0"), port)
    assert_only_one_arrives(full, client)
    wait_until(lambda: not is_paused(edge.a.role("worker-0"), port), lambda: "the port to admit clients")


@pytest.mark.extended
@pytest.mark.not_in("restart", reason="it replaces the worker itself")
def test_the_next_worker_releases_a_port_whose_queue_is_no_longer_full(edge, server, actor_on):
    full = server(edge.a, "freed")
    full(FILL)
    port, worker = row_of(edge.a, "freed").real[1], edge.a.role("worker-0")
    await_pause(worker, port)
    try:
        pause(worker)
        with socket.socket(fileno=pidfd.copy_of(full.pid, full("l.fileno()"))) as listener:
            listener.listen(5)
    finally:
        os.kill(worker, signal.SIGKILL)
    actor_on(edge.g1)("call('freed', 80).close()")


@pytest.mark.not_in("restart", reason="it observes the worker that `down` ends")
@pytest.mark.parametrize("place", ["a", pytest.param("g1", marks=pytest.mark.extended)])
def test_nginx_uses_its_backup_and_the_frozen_server_gets_no_request(edge, server, actor_on, place):
    host, name = getattr(edge, place), f"frozen-for-{place}"
    full = server(edge.a, name)
    full(FILL)
    await_pause(edge.a.role("worker-0"), row_of(edge.a, name).real[1])
    config = shutil.copy(Path(__file__).with_name("src") / "backup.conf", host.work)
    command = [need("nginx"), "-p", host.work, "-e", "stderr", "-c", config]
    nginx = host.run(command, name=f"proxy-{place}", options=[f"--link=frozen={name}"])
    try:
        wait_until(lambda: host.services(f"proxy-{place}", 80), host.describe)
        client = actor_on(host)
        client(rf"s = call('proxy-{place}', 80); s.sendall(b'POST / HTTP/1.0\r\nContent-Length: 1\r\n\r\nx')")
        assert client("read_all(s)").endswith("backup")
    finally:
        nginx.send_signal(signal.SIGTERM)
        nginx.wait()
    full(MAKE_ROOM)
    assert not full(f"events(l, select.POLLIN, {PATIENCE})")


@pytest.mark.security
@pytest.mark.not_in("restart", reason="its set-up leaves clients waiting at a port that `down` closes")
def test_a_new_policy_applies_to_a_backlogged_client(edge, server, actor_on):
    full, client = server(edge.a, "ruled"), actor_on(edge.a, "guest")
    full(FILL)
    begin_backlogged(client, "ruled")
    apply(edge.a, "default = 'allow'\n" + rule("deny", "name = 'guest'", "name = 'ruled'"))
    full(MAKE_ROOM)
    assert client("events(waiting) and pending_error(waiting)") == "EACCES"
    assert not full("events(l, select.POLLIN, 0)")


@pytest.mark.extended
def test_beyond_the_limit_a_connect_succeeds_and_its_connection_waits(edge, server, actor_on):
    full, client = server(edge.a, "crowded"), actor_on(edge.a)
    full(FILL)
    client(f"socks = [begin_call(gethostbyname('crowded'), 80)[0] for _ in range({MAX_PLACEHOLDERS + 1})]")
    assert client("[bool(events(sock, timeout=0)) for sock in socks]") == [False] * MAX_PLACEHOLDERS + [True]
    full("greet(l, 'hello')")
    assert client("{events(sock, select.POLLIN) and sock.recv(9).decode() for sock in socks} == {'hello'}")
