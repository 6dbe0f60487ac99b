"""`stop` and `up --upgrade` at the moments when a gateway's client is easiest to lose."""

import os
import select
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from support.constants import environment_with
from support.program import DEADLINE, wait_until
from system.gateway.edge import GATEWAY
from system.gateway.traffic import ANSWER, published

pytestmark = pytest.mark.extended


@pytest.fixture(scope="module")
def lab_environment(tmp_path_factory):
    """Let a header wait for the whole of an upgrade, however busy the machine is."""
    return environment_with(tmp_path_factory.mktemp("constants"), {"peer.header_reader.HEADER_TIMEOUT": DEADLINE})


@pytest.fixture(scope="module")
def edge(lab):
    lab.begin(g1=GATEWAY, a=("--workers", "1"))
    return lab


@pytest.fixture
def start(edge, actor_on):
    """Starts an instance, and waits until a client of the gateway has reached it."""

    def start(host, port, label):
        server = actor_on(host, f"shop-{port}", options=published(port))
        server(ANSWER + f"answer({label!r})")
        wait_until(lambda: ask(edge, port) == label, edge.g1.describe)
        return server

    return start


def ask(edge, port):
    """The label of the instance that answers, or the error."""
    try:
        with edge.connect(port) as sock:
            sock.sendall(b"?\n")
            return sock.recv(100).decode().removesuffix(" ?\n")
    except OSError as error:
        return repr(error)


@contextmanager
def header_delayed(edge, port):
    """A client's request is on its way to host a, but only the handshake arrives before the end of the block."""
    real = edge.a.services(f"shop-{port}")[0]["address"].rpartition(":")[2]
    edge.a.namespace.drop(f"tcp dport {real} tcp flags & psh == psh")
    with edge.connect(port) as sock:
        try:
            sock.sendall(b"?\n")
            held = ("ss", "-Htnp", "state", "established", "sport", real)
            wait_until(lambda: "appswitch-wrk" in edge.a.namespace.do(*held), edge.a.describe)
            yield
        finally:
            edge.a.namespace.pass_all()
        assert sock.recv(100) == b"a ?\n"


@contextmanager
def paused(pid):
    pidfd = os.pidfd_open(pid)
    signal.pidfd_send_signal(pidfd, signal.SIGSTOP)
    try:
        yield pidfd
    finally:
        signal.pidfd_send_signal(pidfd, signal.SIGCONT)
        os.close(pidfd)


def test_an_upgrade_keeps_a_connection_in_a_worker_that_is_slow_to_exit(edge, start):
    start(edge.a, 441, "a")
    with (
        ThreadPoolExecutor() as pool,
        open(os.pidfd_open(edge.a.role("router")), "rb") as router,
        header_delayed(edge, 441),
    ):
        with paused(edge.a.role("worker-0")) as worker:
            upgrade = pool.submit(edge.a.cli, "up", "--upgrade")
            assert select.select([router], [], [], DEADLINE)[0]
            assert not select.select([worker], [], [], 0.5)[0], "the worker was killed"
        upgrade.result()


def test_stop_waits_for_a_connection_whose_header_has_not_arrived(edge, start, actor_on):
    server, idle = start(edge.a, 442, "a"), actor_on(edge.a, "shop-442")
    idle("l = listen(81)")  # its end shows that the stop has found it idle, and has looked at both
    with ThreadPoolExecutor() as pool:
        with header_delayed(edge, 442):
            stop = pool.submit(edge.a.cli, "stop", "shop-442", "--drain", "1m")
            assert idle.program.wait() == -signal.SIGTERM
        stop.result()
    assert server.program.wait() == -signal.SIGTERM


def test_stop_sends_no_signal_while_the_real_port_accepts(edge, start, actor_on):
    server, idle = start(edge.a, 444, "a"), actor_on(edge.a, "shop-444")
    idle("l = listen(81, '127.0.0.1')")  # stopped at the same look, but need not refuse first
    with ThreadPoolExecutor() as pool:
        with paused(edge.a.role("worker-0")):
            stop = pool.submit(edge.a.cli, "stop", "shop-444", "--drain", "1m")
            assert idle.program.wait() == -signal.SIGTERM
            assert server("1 + 1") == 2
        stop.result()


def test_a_gateway_unaware_of_a_stop_fails_over(edge, start):
    old = start(edge.a, 443, "old")
    start(edge.a, 443, "new")
    old("import signal; ending = threading.Event(); signal.signal(signal.SIGTERM, lambda *_: ending.set())")
    with ThreadPoolExecutor() as pool, paused(edge.g1.role("router")):
        stop = pool.submit(edge.a.cli, "stop", "--pid", str(old.pid), "--drain", "1m")
        assert old("ending.wait(TIMEOUT)")
        answers = {ask(edge, 443) for _ in range(4)}
        old.program.kill()
        stop.result()
        assert {row["state"] for row in edge.g1.services("shop-443")} == {"up"}
    assert answers == {"new"}
