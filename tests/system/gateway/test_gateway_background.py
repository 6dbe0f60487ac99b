"""A connect() through an egress gateway runs in the background, and looks like the kernel's own."""

import os
import signal
import socket
import threading
from contextlib import ExitStack, closing, suppress

import pytest

from appswitch.linux.process.sleepers import readers
from support.modes import MODES
from support.policies import apply, rule
from support.program import wait_until
from system.gateway.edge import GATEWAY, OUTSIDE4, OUTSIDE6, Edge

ECHO, BANNER, CLOSED = 7, 13, 8

HELPERS = f"""
FAR, ECHO, BANNER, CLOSED = {OUTSIDE4!r}, {ECHO}, {BANNER}, {CLOSED}
def echoed(sock):
    sock.settimeout(TIMEOUT); sock.sendall(b"ping")
    return sock.recv(4) == b"ping"
def ended(sock):
    return events(sock, select.POLLOUT) and (pending_error(sock) or 0)
def connect_again(sock, host, port):
    return errno.errorcode.get(sock.connect_ex((host, port)), 0)
def while_pending(sock, host, port):
    return [events(sock, timeout=0), pending_error(sock), connect_again(sock, host, port), outcome_of(sock.getpeername),
            outcome_of(lambda: sock.recv(1)), outcome_of(lambda: sock.send(b"x")), sock.getsockopt(6, TCP_INFO, 1)[0]]
"""


def echo_all(listener):
    def echo(sock):
        with sock, suppress(OSError):
            while data := sock.recv(65536):
                sock.sendall(data)

    with suppress(OSError):  # shut down
        while True:
            threading.Thread(target=echo, args=[listener.accept()[0]], daemon=True).start()


@pytest.fixture(scope="module")
def edge(lab):
    lab.begin(g1=GATEWAY, a=("--egress", "gateway"))
    listener = lab.outside.call(
        lambda: socket.create_server(("", ECHO), family=socket.AF_INET6, backlog=512, dualstack_ipv6=True)
    )
    thread = threading.Thread(target=echo_all, args=[listener])
    thread.start()
    with listener, ExitStack() as servers:
        servers.enter_context(lab.server(OUTSIDE4, BANNER))
        yield lab
        listener.shutdown(socket.SHUT_RDWR)
        thread.join()


@pytest.fixture
def client(edge, actor_on):
    started = actor_on(edge.a, "client")
    started(HELPERS)
    yield started
    edge.outside.pass_all()


@pytest.fixture
def direct(edge, actor_on):
    """A program on the gateway's host, whose socket is the kernel's own all the way."""
    started = actor_on(edge.g1, options=["--egress", "allow"])
    started(HELPERS)
    return started


def dialing(edge):
    """The gateway's connects that are in progress."""
    return edge.g1.namespace.do("ss", "-Htn", "state", "syn-sent", "dst", "10.78.0.0/24").splitlines()


def workers(host):
    return [row["pid"] for row in host.ask("status")["processes"] if row["role"].startswith("worker")]


@pytest.mark.slow
@pytest.mark.parametrize("host", [OUTSIDE4, OUTSIDE6])
@pytest.mark.parametrize("port", [ECHO, CLOSED])
@pytest.mark.parametrize("asking", ["pending_error(s)", "connect_again(s, host, port)"])
def test_every_step_is_as_with_a_direct_connection(edge, client, direct, host, port, asking):
    edge.outside.drop(f"tcp dport {port}")
    seen = {program: [] for program in (client, direct)}
    for program, steps in seen.items():
        program(f"host, port = {host!r}, {port}; s, code = begin_call(host, port)")
        steps += program("[code, *while_pending(s, host, port)]")
    edge.outside.pass_all()
    for program, steps in seen.items():
        program("events(s) and s.getsockname()")  # a trapped call: the worker has finished with the socket
        steps += program(f"[events(s), {asking}, pending_error(s), outcome_of(lambda: s.getpeername()[:2])]")
        if port == ECHO:
            steps += program("[os.get_blocking(s.fileno()), connect_again(s, host, port), echoed(s)]")
    assert seen[client] == seen[direct]
    assert seen[client][:2] == ["EINPROGRESS", 0]
    assert ("ECONNREFUSED" in seen[client]) == (port == CLOSED)


def test_a_program_that_asks_gets_the_socket_to_the_gateway(edge, client):
    """With the options and the epoll registration that it has given the placeholder."""
    before = edge.a.counters()["spliced"]
    client("s = socket(); s.setsockopt(6, TCP_KEEPCNT, 4); s.setblocking(False); s.connect_ex((FAR, ECHO))")
    client("s.setsockopt(6, TCP_NODELAY, 1); s.setsockopt(SOL_SOCKET, SO_KEEPALIVE, 1); copy = s.dup()")
    client("poll = select.epoll(); poll.register(s, select.EPOLLIN)")
    assert client("ended(s)") == 0
    options = "[(6, TCP_KEEPCNT), (6, TCP_NODELAY), (SOL_SOCKET, SO_KEEPALIVE)]"
    assert client(f"[s.getsockopt(*option) for option in {options}]") == [4, 1, 1]
    assert client("copy.send(b'x') and poll.poll(TIMEOUT) == [(s.fileno(), select.EPOLLIN)]")
    [own] = [line for line in edge.a.namespace.do("ss", "-Htnp").splitlines() if f"pid={client.pid}," in line]
    assert edge.g1.member_address() in own
    assert edge.a.counters()["spliced"] == before


def test_a_program_that_does_not_ask_is_spliced(edge, client):
    """HAProxy and wrk go by poll alone."""
    before = edge.a.counters()["spliced"]
    client("writer, _ = begin_call(FAR, ECHO); reader, _ = begin_call(FAR, BANNER)")
    assert client("events(writer, select.POLLOUT) and echoed(writer)")
    assert client("events(reader, select.POLLIN) and reader.recv(99).decode()") == "10.78.0.1"
    assert client("[pending_error(writer), story(writer)[1]]") == [None, [OUTSIDE4, ECHO]]
    assert edge.a.counters()["spliced"] == before + 2
    assert [row["gateway"] for row in edge.a.members() if row["own"]] == [[]]
    edge.a.cli("up", "--upgrade")
    assert client("echoed(writer)")
    client("writer.shutdown(SHUT_WR)")
    assert client("read_all(writer)") == ""
    assert client("[events(s, select.POLLOUT) and echoed(s) for s, _ in [begin_call(FAR, ECHO)]]") == [True]


@pytest.mark.slow
@pytest.mark.parametrize("wait", ["s.recv(1, MSG_PEEK)", "events(s, select.POLLIN)", "select.select([s], [], [])"])
def test_a_thread_that_already_waits_gets_the_data(edge, client, wait):
    edge.outside.drop(f"tcp dport {ECHO}")
    client("s, _ = begin_call(FAR, ECHO); s.setblocking(True); heard = []")
    client(f"reader = threading.Thread(target=lambda: heard.append({wait} and s.recv(9).decode())); reader.start()")
    number = client("s.fileno()")
    wait_until(lambda: readers(client.pid, number), lambda: "the thread to wait")
    edge.outside.pass_all()
    assert client("[ended(s), s.send(b'ping'), reader.join(TIMEOUT), heard]") == [0, 4, None, ["ping"]]


@pytest.mark.slow
@pytest.mark.security
def test_a_cut_ends_a_spliced_connection_only_if_it_is_forbidden(edge, client):
    client("s, _ = begin_call(FAR, ECHO)")
    assert client("events(s, select.POLLOUT) and echoed(s)")
    try:
        apply(edge.a, rule("deny", "", f"outside = true, port = {BANNER}"), "--cut")
        assert client("echoed(s)")
        apply(edge.a, rule("deny", "", "outside = true"), "--cut")
        assert client.errno("echoed(s)")
        wait_until(lambda: not edge.g1.ask("status")["gateway_connections"]["egress"], edge.g1.describe)
    finally:
        apply(edge.a, 'default = "group"')


@pytest.mark.extended
def test_an_event_loop_runs_while_a_hundred_connects_wait(edge, client):
    edge.outside.drop(f"tcp dport {ECHO}")
    client("import asyncio; loop = asyncio.new_event_loop()")
    client("tasks = [loop.create_task(asyncio.open_connection(FAR, ECHO)) for _ in range(100)]")
    client("_ = loop.run_until_complete(asyncio.sleep(0.01))")
    wait_until(lambda: len(dialing(edge)) == 100, lambda: f"100 connects at once, not {len(dialing(edge))}")
    assert not client("any(task.done() for task in tasks)")
    edge.outside.pass_all()
    assert client("len(loop.run_until_complete(asyncio.gather(*tasks)))") == 100


@pytest.mark.slow
def test_the_gateway_stops_when_the_program_gives_up(edge, client):
    edge.outside.drop("tcp dport 9")
    client("s, _ = begin_call(FAR, 9)")
    wait_until(lambda: dialing(edge), lambda: "the gateway's connect")
    client("s.close()")
    wait_until(lambda: not dialing(edge), lambda: "the gateway to give up")
    assert "no answer before the client gave up" in str(edge.a.ask("flows"))


@pytest.mark.extended
def test_the_sockets_own_timeouts_hold(edge, client):
    edge.outside.drop(f"tcp dport {ECHO}")
    client("s = socket(); s.setsockopt(6, TCP_USER_TIMEOUT, 500)")
    assert client("connect_again(s, FAR, ECHO)") == "ETIMEDOUT"
    client("s = socket(); s.setsockopt(SOL_SOCKET, SO_SNDTIMEO, struct.pack('qq', 0, 100_000))")
    assert client("connect_again(s, FAR, ECHO)") == "EINPROGRESS"
    edge.outside.pass_all()
    assert client("[ended(s), echoed(s)]") == [0, True]


@pytest.mark.slow
def test_a_socket_can_connect_again_after_a_refusal(client):
    client("s = socket()")
    assert client("[connect_again(s, FAR, port) for port in (CLOSED, CLOSED, ECHO, ECHO)]") == [
        *("ECONNREFUSED", "ECONNREFUSED", 0, "EISCONN")
    ]
    assert client("os.get_blocking(s.fileno()) and echoed(s)")


@pytest.mark.extended
@pytest.mark.parametrize("how", ["upgrade", "kill"])
def test_pending_connects_survive_their_worker(edge, client, how):
    edge.outside.drop(f"tcp dport {ECHO}")
    client("s, _ = begin_call(FAR, ECHO); blocking = []")
    client("thread = threading.Thread(target=lambda: blocking.append(call(FAR, ECHO))); thread.start()")
    wait_until(lambda: len(dialing(edge)) == 2, lambda: "the gateway's connects")
    if how == "upgrade":
        edge.a.cli("up", "--upgrade")
    else:
        for pid in workers(edge.a):
            os.kill(pid, signal.SIGKILL)
    assert client("[pending_error(s), events(s, timeout=0)]") == [None, 0]
    edge.outside.pass_all()
    assert client("[ended(s), echoed(s), thread.join(), echoed(blocking[0])]") == [0, True, None, True]


@pytest.mark.extended
def test_a_ready_connect_survives_an_upgrade(edge, client):
    client("many = [begin_call(FAR, ECHO)[0] for _ in range(3)]; [events(s, select.POLLOUT) for s in many]")
    for pid in workers(edge.a):
        os.kill(pid, signal.SIGTERM)  # as an upgrade does, but before ASK_TIMEOUT is over
    assert client("[[pending_error(s), echoed(s)] for s in many]") == [[None, True]] * 3


@pytest.mark.slow
@pytest.mark.parametrize("cut", [True, False])
@pytest.mark.security
def test_a_new_policy_stops_a_pending_connect(edge, client, cut):
    edge.outside.drop(f"tcp dport {ECHO}")
    client("s, _ = begin_call(FAR, ECHO)")
    wait_until(lambda: dialing(edge), lambda: "the gateway's connect")
    apply(edge.a, rule("deny", "", "outside = true"), *["--cut"] * cut)
    try:
        edge.outside.pass_all()
        assert client("ended(s)") == ("ECONNRESET" if cut else "EACCES")
    finally:
        apply(edge.a, 'default = "group"')


@pytest.mark.extended
@pytest.mark.parametrize("default_ttl", [64, 255])
@pytest.mark.not_in("secure", reason="has a user's own switch")
def test_a_users_own_switch_needs_no_privilege(lab, appswitch_command, actor_on, default_ttl):
    with closing(Edge(appswitch_command, mode=MODES[1])) as own, own.server(OUTSIDE4, BANNER):
        own.a.namespace.sysctl("net/ipv4/ip_default_ttl", default_ttl)
        own.begin(g1=GATEWAY, a=("--egress", "gateway"))
        with closing(actor_on(own.a)) as program:
            program(HELPERS)
            assert program("[os.getuid() > 0, hear(FAR, BANNER), outcome(FAR, CLOSED)]") == [
                True,
                "10.78.0.1",
                "ECONNREFUSED",
            ]
            own.outside.drop(f"tcp dport {BANNER}")
            program("s, code = begin_call(FAR, BANNER)")
            assert program("[code, events(s, timeout=0), pending_error(s)]") == ["EINPROGRESS", 0, None]
            own.outside.pass_all()
            assert program("events(s, select.POLLIN) and s.recv(99).decode()") == "10.78.0.1"


@pytest.mark.extended
def test_down_ends_a_pending_connect(edge, client):
    """Last, for it takes the client's host down."""
    edge.outside.drop(f"tcp dport {ECHO}")
    client("s, _ = begin_call(FAR, ECHO)")
    edge.a.cli("down", "--force")
    assert client("ended(s)") == "ECONNRESET"
    edge.a.up()
