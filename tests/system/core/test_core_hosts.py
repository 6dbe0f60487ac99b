"""Between hosts Python makes the first connection of a client to an instance, and the core those after it."""

import os
import signal

import pytest

from support.modes import ORDINARY_ID
from support.program import wait_until
from system.core.counting import TIMES, counted
from system.core.scripts import CONNECTS
from system.hosts.by_hand import Caller, counters, fate, row_of, tell, up

pytestmark = pytest.mark.slow


@pytest.fixture
def known(pair, actor_on, request):
    """(server, client, real port) after a first connection; both are an ordinary user's."""
    name, user = f"web{request.function.__code__.co_firstlineno}", ["--user", f"{ORDINARY_ID}:{ORDINARY_ID}"]
    server = actor_on(pair[0], name, options=user, tags=["long=" + "x" * 100])
    client = actor_on(pair[1], options=user, tags=["long=" + "x" * 100])
    server("l = listen(80)")
    server(f"take((call('{name}', 80), l)[1]) and None")
    pair[1].wait_service(name)
    client(f"web = gethostbyname('{name}'); poller = select.epoll(); s = call(web, 80)")
    server("s, _ = take(l)")
    yield server, client, row_of(pair[0], name).real[1]
    pair[0].namespace.pass_all()


def talk(server, client):
    client("s.send(b'x')")
    server("s, _ = take(l)")
    assert server("s.recv(999).decode()") == "x"
    assert server("story(s)")[::-1] == [[host.removeprefix("::ffff:"), port] for host, port in client("story(s)")]
    assert [one("os.fstat(s.fileno()).st_uid") for one in (server, client)] == [ORDINARY_ID] * 2


def test_connects_and_headers(pair, known):
    server, client, _ = known
    before = pair[0].counters()["core_arrivals"]
    for how, code in CONNECTS.items():
        grown = counted(pair[1], lambda code=code: (client(code), talk(server, client)))
        assert (grown["by_python"], grown["remote"]) == (0, TIMES), how
    assert pair[0].counters()["core_arrivals"] > before


def test_a_large_epoll_is_not_listed(pair, known):
    server, client, _ = known
    client("idle = [os.eventfd(0) for _ in range(500)]; [poller.register(fd, select.EPOLLIN) for fd in idle] and None")
    connect = """
s = None; s = socket(); poller.register(s, select.EPOLLOUT); s.connect((web, 80))
assert poller.poll(TIMEOUT) == [(s.fileno(), select.EPOLLOUT)]; poller.unregister(s)
"""
    grown = counted(pair[1], lambda: (client(connect), talk(server, client)))
    assert (grown["by_python"], grown["remote"]) == (0, TIMES), "only Python can list it"


def test_a_host_that_refuses(pair, known):
    server, client, port = known
    pair[0].namespace.drop(f"tcp dport {port}", verdict="reject with tcp reset")
    assert client.errno("s = socket(); s.connect((web, 80))") == "ECONNREFUSED"
    pair[0].namespace.pass_all()
    client("s.connect((web, 80))")
    talk(server, client)


def test_a_header_too_large_for_the_syn(known):
    server, client, _ = known
    client("s = socket(); s.setsockopt(IPPROTO_TCP, TCP_MAXSEG, 100); s.connect((web, 80))")
    talk(server, client)


def test_a_delayed_answer(pair, known):
    """The last test on this pair: after a lost SYN its hosts send no header with one, and Python connects."""
    server, client, port = known
    pair[0].namespace.drop(f"tcp dport {port}")
    assert client("begin_call(web, 80)[1]") == "EINPROGRESS"
    client.begin("s = socket(); s.connect((web, 80))")
    wait_until(pair[1].parked, lambda: "a connect() that waits")
    pair[0].namespace.pass_all()
    client.end()
    assert pair[1].ask("status")["restarts"] == 0, "the worker itself has waited"
    talk(server, client)


@pytest.mark.security
def test_a_known_pattern_admits_no_more_than_python_would(hosts, actor_on):
    lab = hosts(2)
    here, caller = lab[0], Caller(lab[1])
    up(here, "--workers", "1")
    actor_on(here, "web")("greet(listen(80), 'in')")
    row, worker = row_of(here, "web"), here.role("worker-0")

    def outcome(header, row=row):
        os.kill(worker, signal.SIGSTOP)  # so that the whole header is there when the worker looks
        try:
            sock = caller.send(row, header)
        finally:
            os.kill(worker, signal.SIGCONT)
        return fate(sock)

    assert [outcome(caller.header(row)) for _ in range(5)] == [b"in"] * 5
    assert counters(here)["core_arrivals"] > 0
    good = caller.header(row)
    assert outcome(good[:-1] + bytes([good[-1] ^ 1])) == "reset", "another MAC"
    assert [outcome(good), outcome(good)] == [b"in", "reset"], "played again"
    assert [outcome(caller.header(row, tags=(("group", "1"),))) for _ in range(2)] == ["reset"] * 2, "denied"

    tell(here, port_range=(23000, 23000))
    wait_until(lambda: row_of(here, "web").real[1] == 23000, lambda: "another real port")
    moved = row_of(here, "web")
    assert outcome(good, moved) == "reset", "of the epoch before"
    assert outcome(caller.header(moved), moved) == b"in"
    tell(here, port_range=(23000, 23000), keys=(b"n" * 32,))
    wait_until(lambda: outcome(Caller(lab[1], b"n" * 32).header(moved), moved) == b"in", lambda: "the new key")
    assert outcome(caller.header(moved), moved) == "reset", "of the key before"
