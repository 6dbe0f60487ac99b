"""Planned operations, in random order, lose no request of a gateway's clients.

`make soak` runs this with 100,000 requests (--requests), and prints what it has seen.
"""

import itertools
import random
import time
from collections import Counter
from contextlib import nullcontext
from functools import partial

import pytest

from support import seeds
from support.delay import slow_link
from support.policies import apply, rule
from support.program import wait_until
from system.gateway.edge import GATEWAY
from system.gateway.traffic import ANSWER, Traffic, published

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
