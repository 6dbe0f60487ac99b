"""Over a link with delay the core waits for the answer to a connect itself, and leaves all trouble to Python."""

import os
import signal
from collections import Counter
from contextlib import closing

import pytest

from support import direct_failover, modes
from support.delay import slow_link
from support.hosts import Hosts
from support.program import wait_until
from system.core.counting import TIMES, counted

pytestmark = [pytest.mark.extended, pytest.mark.skipif(modes.MYSELF.uid != 0, reason="hosts need root")]

CONNECTS = {
    "blocking": "s = socket(); s.connect((web, 80))",
    "SO_ERROR": "s, _ = begin_call(web, 80); events(s); assert pending_error(s) is None",
    "a second connect": "s, _ = begin_call(web, 80); events(s); s.connect((web, 80))",
    "never asks": "s, _ = begin_call(web, 80); events(s)",
}
HEAR = "(s.settimeout(TIMEOUT), read_all(s), s.close())[1]"


def restart_workers(host):
    pids = {row["pid"] for row in host.ask("status")["processes"] if row["role"].startswith("worker")}
    for pid in pids:
        os.kill(pid, signal.SIGKILL)
    wait_until(lambda: pids.isdisjoint(host.processes()), lambda: "new workers")


@pytest.fixture(scope="module")
def pair(appswitch_command, tmp_path_factory, python):
    """A cluster of two, whose clients get no placeholder: the core leaves those to Python."""
    environment = direct_failover.environment(tmp_path_factory.mktemp("direct"), python)
    with closing(Hosts(2, appswitch_command, env=environment)) as lab:
        lab.up()
        yield lab


@pytest.fixture
def client_of(pair, actor_on):
    """Starts a service whose instances say these words. Gives a client whose worker knows them, and no failure."""

    def start(name, words):
        for word in words:
            actor_on(pair[0], name)(f"greet(listen(80), '{word}')")
        pair[1].wait_service(name, count=len(words))
        restart_workers(pair[1])
        client = actor_on(pair[1])
        client(f"web = gethostbyname('{name}'); [hear(web, 80) for _ in range(4)]")
        return client

    yield start
    pair[0].namespace.pass_all()
    assert pair[1].counters()["faults"] == 0


@pytest.mark.parametrize("words", ["a", "ab"])
def test_python_is_not_entered(pair, client_of, words):
    client = client_of(f"plain-{words}", words)
    with slow_link(pair[0].namespace, 0.01):
        for how, code in CONNECTS.items():
            heard = Counter()
            grown = counted(pair[1], lambda code=code, heard=heard: (client(code), heard.update(client(HEAR))))
            assert (grown["in_python"], grown["remote"]) == (0, TIMES), how
            assert heard == dict.fromkeys(words, (TIMES + 2) // len(words)), how


@pytest.mark.parametrize("verdict", ["reject with tcp reset", "drop"])
def test_failover(pair, client_of, verdict):
    """All connects begin before the first failure is known, so that the core begins them."""
    name = verdict.split()[0]
    client = client_of(name, "ab")
    assert client("[hear(web, 80) for _ in range(2)]") == ["a", "b"]
    port = min(pair[0].services(name), key=lambda row: row["program"])["address"].rpartition(":")[2]
    pair[0].namespace.drop(f"tcp dport {port}", verdict=verdict)
    with slow_link(pair[0].namespace, 0.05):
        client("socks = [begin_call(web, 80)[0] for _ in range(2)] + [call(web, 80, AF_INET)]")
        assert client("[events(s) and pending_error(s) for s in socks]") == [None] * 3
        assert client(f"[{HEAR} for s in socks]") == ["b"] * 3


def test_a_waiting_connect_meets_a_timeout_a_signal_and_a_new_worker(pair, client_of):
    client = client_of("waits", "a")
    client("import signal; signal.signal(signal.SIGUSR1, lambda *_: os.close(-1))")
    pair[0].namespace.drop("tcp flags syn")
    timeout = "s.setsockopt(SOL_SOCKET, SO_SNDTIMEO, bytes(8) + (1000).to_bytes(8, 'little'))"
    assert client.errno(f"s = socket(); {timeout}; s.connect((web, 80))") == "EINPROGRESS"

    client.begin(CONNECTS["blocking"])
    wait_until(pair[1].parked, lambda: "a connect() that waits")
    os.kill(client.pid, signal.SIGUSR1)
    assert client.answer()["errno"] == "EBADF", "what the handler raises"
    client("s.close()")
    wait_until(lambda: not pair[1].parked(), lambda: "the end of the interrupted call")

    client.begin(CONNECTS["blocking"])
    wait_until(pair[1].parked, lambda: "a connect() that waits")
    restart_workers(pair[1])
    pair[0].namespace.pass_all()
    client.end()
    assert client(HEAR) == "a"
