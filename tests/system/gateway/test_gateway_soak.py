"""Planned operations, in random order, lose no request of a gateway's clients, and no message of a client that is gone.

`make check WHAT=soak` runs this with 100,000 requests (--requests), and prints what it has seen.
"""

import itertools
import random
import signal
import time
from collections import Counter
from contextlib import closing, nullcontext
from functools import partial

import pytest

from appswitch.linux.sockets import sock_diag
from support import seeds
from support.delay import slow_link
from support.modes import MYSELF
from support.policies import apply, rule
from support.program import wait_until
from system.forward.conftest import forward
from system.gateway.edge import GATEWAY, Edge
from system.gateway.traffic import ANSWER, Traffic, published
from system.service.killing import kill
from system.service.senders import numbered, send_and_exit, send_from, stalled, taught, workers_of

__all__ = ["forward"]

pytestmark = [pytest.mark.extended, pytest.mark.starts_first]

HOSTS, PORT, CLIENTS = ("g1", "a", "b"), 443, 30
#: A lost packet keeps a connection in the middle of its set-up for 0.2 s or more.
ROUND_TRIP, LOSS = 0.05, 0.03


class Operator:
    """Each host has two instances, one in each worker. No operation waits for other hosts to hear of the last one."""

    def __init__(self, edge, actor_on, traffic, rng):
        self._edge, self._actor_on, self._traffic, self._rng = edge, actor_on, traffic, rng
        self._instances = {name: [] for name in HOSTS}
        self._drained = None
        self._versions = itertools.count(1)
        self.done = Counter()
        for name in HOSTS * 2:
            self._start(name)

    def round(self, link):
        """Every operation, on every host that it applies to."""
        operations = [partial(each, name) for each in (self._replace, self._upgrade) for name in HOSTS]
        operations += [self._drain_or_undrain, self._drain_or_undrain, self._cut]
        self._link = link
        for operation in self._rng.sample(operations, len(operations)):
            operation()

    def _begin(self, operation, name):
        self._traffic.operations.append(f"`{operation}` on {name} over the {self._link} link")
        self.done[operation] += 1
        return getattr(self._edge, name)

    def _start(self, name):
        server = self._actor_on(getattr(self._edge, name), "shop", options=published(PORT))
        server(ANSWER + f"answer({name!r}, busy={self._rng.random() < 0.4})")
        self._instances[name].append(server)

    def _replace(self, name):
        """The host's younger instance is the replacement of the one that stops."""
        old = self._instances[name].pop(0)
        self._begin("stop", name).cli("stop", "--pid", str(old.pid), "--drain", "1m")
        old.close()
        self._begin("run", name)
        self._start(name)

    def _upgrade(self, name):
        self._begin("up --upgrade", name).cli("up", "--upgrade")

    def _drain_or_undrain(self):
        if self._drained:
            name, self._drained = self._drained, None
            self._begin("undrain --host", name).cli("undrain", "--host", ".")
        else:
            self._drained = self._rng.choice(HOSTS)
            self._begin("drain --host", self._drained).cli("drain", "--host", ".")

    def _cut(self):
        """Each version differs from the last, and allows the clients."""
        allowed = rule("allow", "outside = true, ip = '10.78.0.0/24'", "name = 'shop'")
        text = "default = 'deny'\n" + allowed + rule("allow", f"name = 'client-{next(self._versions)}'")
        apply(self._begin("policy apply --cut", self._rng.choice(HOSTS)), text, "--cut")


@pytest.mark.timeout(0)
def test_planned_operations_lose_no_request(lab, actor_on, pytestconfig):
    seed = seeds.choose(pytestconfig)
    workers = ("--workers", "2")
    lab.begin(g1=(*GATEWAY, *workers), a=workers, b=workers)
    traffic = Traffic(lab.outside, ("10.78.0.1", PORT), seed)
    operator = Operator(lab, actor_on, traffic, random.Random(seed))
    wait_until(lambda: len(lab.g1.services("shop")) == 2 * len(HOSTS), lab.g1.describe)
    wait_until(lambda: f":{PORT} " in lab.g1.namespace.do("ss", "-ltn"), lab.g1.describe)
    began = time.monotonic()
    with traffic.running(CLIENTS):
        for number in itertools.count(1):
            slow = number % 2
            with slow_link(lab.g1.namespace, ROUND_TRIP, LOSS, seed=seed + number) if slow else nullcontext():
                operator.round("slow" if slow else "fast")
            if traffic.requests >= pytestconfig.getoption("--requests"):
                break
    summary = (
        f"seed {seed}: {len(traffic.failures)} of {traffic.requests} requests failed, on {traffic.connections} "
        f"connections in {time.monotonic() - began:.0f} s; answers {dict(traffic.answers)}; {dict(operator.done)}"
    )
    print(summary)
    assert not traffic.failures, "\n".join([summary, *traffic.failures[:50]])
    assert set(traffic.answers) == set(HOSTS)


class Senders:
    """Each kind of port leads to a server of its own, which accepts nobody until `check`."""

    def __init__(self, edge, actor_on, forward, rng):
        self._edge, self._actor_on, self._rng = edge, actor_on, rng
        g1, a = edge.g1, edge.a
        servers = {
            "local": (g1, []),
            "remote": (a, []),
            "exposed": (g1, ["--expose", "8001:80"]),
            "opened": (g1, ["--open", "8002:80"]),
            "forwarded": (g1, ["--forward"]),
            "forwarder": (g1, []),
            "gateway-local": (g1, ["--expose", "8004:80", "--at", "gateways"]),
            "gateway-remote": (a, ["--expose", "8005:80", "--at", "gateways"]),
        }
        self._servers = {kind: taught(actor_on(host, kind, options=words)) for kind, (host, words) in servers.items()}
        for kind, server in self._servers.items():
            server(f"listener = slow_listener({8003 if kind == 'forwarded' else 80}, defers={kind == 'local'})")
        self._forwarder = forward(g1, "8006:forwarder:80", user=MYSELF)
        g1.wait_service("remote")
        wait_until(lambda: all(f":{port} " in g1.namespace.do("ss", "-ltn") for port in range(8001, 8007)), g1.describe)
        self._sent = {}
        self.count = 0

    def send(self):
        """Send while the port's process is stalled, so that all handshakes precede the server's full queue."""
        edge, g1 = self._edge, self._edge.g1
        sent = self._sent = {kind: numbered(kind, self._rng.randint(3, 40)) for kind in self._servers}
        sent["opened"] = [
            f"PUT /{line.split()[1]} HTTP/1.1\r\nHost: opened.localhost\r\n\r\n" for line in sent["opened"]
        ]
        if not sock_diag.keeps_uid_after_close():
            sent["forwarded"] = sent["forwarder"] = []
        send_and_exit(self._actor_on(g1), "local", sent["local"])
        client = self._actor_on(g1)
        with stalled(*workers_of(edge.a)):
            send_and_exit(client, "remote", sent["remote"])
        with stalled(*workers_of(g1), g1.role("gateway"), self._forwarder.pid):
            for kind, port in {"exposed": 8001, "opened": 8002, "forwarded": 8003, "forwarder": 8006}.items():
                send_from(g1.namespace, ("127.0.0.1", port), sent[kind], MYSELF)
            for kind, port in {"gateway-local": 8004, "gateway-remote": 8005}.items():
                send_from(edge.outside, ("10.78.0.1", port), sent[kind])

    def check(self, operations):
        for kind, server in self._servers.items():
            server.begin(f"collect(listener, {len(self._sent[kind])}, 30)")
        assert {kind: server.end() for kind, server in self._servers.items()} == self._sent, operations
        self.count += sum(map(len, self._sent.values()))


@pytest.fixture
def own_edge(appswitch_command):
    if MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    with closing(Edge(appswitch_command)) as edge:
        yield edge


def replace_workers(host):
    roles = (process["role"] for process in host.ask("status")["processes"])
    kill(host, *(role for role in roles if role.startswith("worker")), signal=signal.SIGTERM)


def upgrade(host):
    host.cli("up", "--upgrade")


@pytest.mark.timeout(0)
def test_planned_operations_lose_no_message_of_a_client_that_is_gone(own_edge, actor_on, forward, pytestconfig):
    """It sends a tenth of --requests. The first round has every operation."""
    edge = own_edge
    rng = random.Random(seed := seeds.choose(pytestconfig))
    workers = ("--workers", "2")
    edge.begin(g1=(*GATEWAY, *workers), a=workers)
    senders = Senders(edge, actor_on, forward, rng)
    operations = list(itertools.product((upgrade, replace_workers), (edge.g1, edge.a)))
    while senders.count < max(1, pytestconfig.getoption("--requests") // 10):
        senders.send()
        chosen = rng.sample(operations, rng.randint(0, 2) if senders.count else len(operations))
        for operation, host in chosen:
            operation(host)
        senders.check(chosen)
    print(f"seed {seed}: all {senders.count} messages have arrived")
