"""A random connect has one outcome, whether the C core makes it, Python does, or Python does after a delay.

`--seed N` draws other listeners, rules and connects.
"""

import random
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest

from support import seeds
from support.policies import apply, rule
from system.faults.injecting import add, clear
from system.grants.world import EVIL, world
from system.proxy.network import URL, scripted_proxy

pytestmark = pytest.mark.extended

OBSERVING = Path(__file__).with_name("observing.py").read_text()
CONNECTS = 600
PORTS = (80, 81, 82)
CLOSED_PORT, OPENED_PORT, HOST_PORT = 83, 8000, 3128
CLIENTS = {
    "app": [f"--host-port={HOST_PORT}"],
    "unix": ["--transport=unix"],
    "listed": ["--egress-allow=git.test:7"],
    "gatewayed": ["--egress=gateway"],
    "proxied": [f"--egress-proxy={URL}"],
}
#: Each server's name and host. Those named `app` share their localhost with that client.
SERVERS = [("near", 0), ("far", 1), ("both", 0), ("both", 1), ("app", 0), ("app", 1)]
NAMES = ("near", "far", "both", "app")


class Connect(NamedTuple):
    client: str
    host: str
    port: int
    form: str
    is_blocking: bool
    is_bound: bool
    #: Whether another instance of the service has just closed its listener, and is still in the table.
    is_after_close: bool


def draw_connect(draw):
    client = draw.choice(list(CLIENTS))
    client, hosts, ports = draw.choice(
        [
            (client, NAMES, PORTS),
            (client, NAMES, (*PORTS, CLOSED_PORT)),
            ("app", ("127.0.0.1", "127.0.0.2", "0.0.0.0"), (*PORTS, CLOSED_PORT, HOST_PORT)),
            (client, ("site.localhost",), (OPENED_PORT,)),
            (client, ("git.test", EVIL), (7, 8, 9)),
        ]
    )
    form = draw.choice(["IPv4", "IPv4", "IPv6", "mapped"])
    flags = (draw.random() < share for share in (0.5, 0.25, 0.3))
    return Connect(client, draw.choice(hosts), draw.choice(ports), form, *flags)


def draw_policy(draw):
    """Services whose listeners close are not denied: the error would depend on when their rows are removed."""
    rules = (
        rule(action, f"name = '{draw.choice(list(CLIENTS))}'", f"name = '{draw.choice(servers)}'")
        for action, servers in [("deny", ("far", "app")), ("audit", NAMES)] * 2
    )
    return "default = 'allow'\n" + "".join(rules)


@pytest.fixture
def lab(appswitch_command):
    with world(appswitch_command, 2) as internet, scripted_proxy(internet):
        internet[0].up("--node-interface", "eth0")
        internet[1].up("--join", internet[0].token(), "--egress-gateway")
        internet.await_members()
        yield internet


@contextmanager
def delaying(host, rate):
    """Delay this share of all connects. Yields a list, which gets the hits at the end."""
    for everywhere in ("0.0.0.0/0", "::/0"):
        add(host, everywhere, "delay", delay=0.001, rate=rate)
    hits = []
    yield hits
    hits += clear(host)


def test_a_delay_and_the_c_core_change_no_outcome(lab, program_on, pytestconfig):
    draw = random.Random(seeds.choose(pytestconfig, 1))
    here = lab[0]

    def start(host, name, *options):
        actor = program_on(host, name, *options)
        actor(OBSERVING)
        return actor

    # The instances of a service listen alike, so that the answer does not depend on the balancer's turn.
    addresses = {(name, port): draw.choice(["0.0.0.0", "::", "::", "127.0.0.1"]) for name in NAMES for port in PORTS}
    for name, number in SERVERS:
        server = start(lab[number], name)
        for port in draw.sample(PORTS, 2):
            server(f"report_clients({name!r}, {port}, {addresses[name, port]!r})")
    start(here, "site", f"--open={OPENED_PORT}")(f"report_clients('site', {OPENED_PORT}, '127.0.0.1')")
    closers = {name: start(here, name) for name in ("near", "both")}
    clients = {name: start(here, name, *options) for name, options in CLIENTS.items()}
    apply(here, draw_policy(draw))
    lab.await_same_tables()
    connects = []
    while len(connects) < CONNECTS:
        first = draw_connect(draw)
        connects += [first, first._replace(is_after_close=False)]  # the second finds its decision in the cache

    def observe(connect):
        if connect.is_after_close and connect.host in closers:
            closers[connect.host](f"listen({connect.port}).close()")
        arguments = connect.host, connect.port, connect.form, connect.is_blocking, connect.is_bound
        return clients[connect.client](f"observe{arguments}")

    def observe_all():
        """Return the outcomes, and how many calls the core has answered."""
        before = here.counters()["core_calls"]
        return [observe(each) for each in connects], here.counters()["core_calls"] - before

    by_core, with_core = observe_all()
    with delaying(here, rate=1e-12) as no_hits:  # the core leaves a connect to Python if a fault may take it
        by_python, without_core = observe_all()
    with delaying(here, rate=1) as hits:
        delayed, _ = observe_all()

    rows = zip(connects, by_core, by_python, delayed, strict=True)
    differing = [f"{connect}: {outcomes}" for connect, *outcomes in rows if outcomes.count(outcomes[0]) < 3]
    assert not differing, "\n".join(differing)
    assert (sum(no_hits), here.counters()["faults"]) == (0, 0)
    assert sum(hits) > CONNECTS / 2
    assert with_core - without_core > CONNECTS / 100 or not here.ask("status")["core"]["compiled"]
    seen = {outcome if isinstance(outcome, str) else outcome[2].partition(" ")[0] for outcome in by_core}
    assert seen >= {"ECONNREFUSED", "EACCES", "app", "site", "GET"}  # servers outside echo the request
