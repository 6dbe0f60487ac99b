"""The situations. Each is a context manager that starts servers and faults, and yields the load for them."""

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import NamedTuple

from support.delay import slow_link
from support.program import Program

from ..harness.paths import PROGRAMS
from ..harness.procs import Unavailable
from ..report import pressure as report
from .networks import OUTSIDE, Bridge, Command, Network

_NGINX = """
daemon off;
master_process off;
pid {label}.pid;
events {{ worker_connections 16384; }}
http {{
    access_log off;
    server {{
        listen {address}:80;
        if (-f {label}.sick) {{ return 503; }}  # a 500 would close the connection
        return 200 {label};
    }}
}}
"""
_CADDY = """
{{
    admin off
}}
:80 {{
    bind {address}
    reverse_proxy {upstreams} {{
        {checks}
    }}
}}
"""
#: Its priority puts the rule before reassembly. It also drops fragments that arrive through a tunnel.
_DROP_FRAGMENTS = """
table ip fragments {
    chain arrivals {
        type filter hook prerouting priority -450;
        ip frag-off & 0x3fff != 0 drop
    }
}
"""


class Load(NamedTuple):
    """A command of programs/pressure_clients.py, its target, and a server that is stopped for the first seconds."""

    command: str
    target: str
    stopped: Program | None = None
    seconds: float = 0


def redis(address: str) -> list[str]:
    return ["redis-server", "--bind", address, "--protected-mode", "no", "--save", ""]


def udp_server(protocol: str, delay: float = 0) -> Command:
    return lambda address: [sys.executable, "-I", str(PROGRAMS / "pressure_server.py"), protocol, address, str(delay)]


def _nginx(network: Network, label: str) -> Command:
    """Return an nginx that answers with its label, or with an error once the file LABEL.sick exists."""

    def command(address: str) -> list[str]:
        path = network.far.work / f"{label}.conf"
        path.write_text(_NGINX.format(label=label, address=address))
        return ["nginx", "-e", "stderr", "-p", str(path.parent), "-c", str(path)]

    return command


def _caddy(network: Network, address: str) -> list[str]:
    """Return a proxy for `web`. On the bridge, it must know the instances and check them itself."""
    upstreams = "web:80"
    checks = ""
    if isinstance(network, Bridge):
        upstreams = " ".join(f"{instance}:80" for instance in network.addresses["web"])
        checks = "health_uri /\nhealth_interval 1s"
    (network.near.work / "Caddyfile").write_text(_CADDY.format(address=address, upstreams=upstreams, checks=checks))
    return ["caddy", "run"]


@contextmanager
def _paused(network: Network) -> Iterator[Load]:
    server = network.serve(network.far, "redis", 6379, redis)
    yield Load("redis", "redis", server.program, report.PAUSE_SECONDS)


@contextmanager
def _reconnect(network: Network) -> Iterator[Load]:
    network.serve(network.far, "redis", 6379, redis)
    yield Load("reconnect", "redis")


@contextmanager
def _stopped(network: Network) -> Iterator[Load]:
    server = network.serve(network.far, "web", 80, _nginx(network, "web"))
    yield Load("http", "web", server.program, report.STOP_SECONDS)


@contextmanager
def _failover(verdict: str, network: Network) -> Iterator[Load]:
    broken = network.serve(network.far, "web", 80, _nginx(network, "broken"))
    network.serve(network.far, "web", 80, _nginx(network, "working"))
    network.far.namespace.drop(broken.packets, verdict=verdict)
    with slow_link(network.near.namespace, report.ROUND_TRIP_MS / 1000):
        yield Load("parallel-curl", "web")
    if not network.far.namespace.dropped():
        raise Unavailable("no client tried the broken instance")


@contextmanager
def _lookups(network: Network) -> Iterator[Load]:
    network.serve_outside(udp_server("dns", delay=1)(OUTSIDE))
    yield Load("lookups", "example.test")


@contextmanager
def _datagrams(command: str, network: Network, delay: float = 0) -> Iterator[Load]:
    network.serve(network.far, "echo", 7, udp_server("echo", delay))
    yield Load(command, "echo")


@contextmanager
def _outside_datagrams(command: str, network: Network, delay: float = 0) -> Iterator[Load]:
    network.serve_outside(udp_server("echo", delay)("0.0.0.0"))
    yield Load(command, OUTSIDE)


def _fragments(network: Network) -> AbstractContextManager[Load]:
    for host in network.hosts:
        host.namespace.do("nft", "-f", "-", text=_DROP_FRAGMENTS)
    return _datagrams("large-datagrams", network)


@contextmanager
def _kept(network: Network) -> Iterator[Load]:
    options = ["--health=http:80:/", "--health-interval=1", "--health-failures=2", "--health-cut=1s"]
    for label in ("first", "second"):
        network.serve(network.far, "web", 80, _nginx(network, label), options)
    network.serve(network.near, "proxy", 80, partial(_caddy, network))
    in_use = network.run(network.near, ["curl", "-fsS", "http://proxy/"], "curl").wait_output("^(first|second)$")[0]
    (network.far.work / f"{in_use}.sick").touch()
    time.sleep(report.SICK_SECONDS)
    yield Load("serial-curl", "proxy")


SITUATIONS: dict[str, Callable[[Network], AbstractContextManager[Load]]] = {
    "paused": _paused,
    "reconnect": _reconnect,
    "stopped": _stopped,
    "refusing": partial(_failover, "reject with tcp reset"),
    "silent": partial(_failover, "drop"),
    "kept": _kept,
    "lookups": _lookups,
    "burst": partial(_datagrams, "burst"),
    "outside-burst": partial(_outside_datagrams, "burst"),
    "fragments": _fragments,
    "udp-clients": partial(_datagrams, "datagrams", delay=report.REPLY_SECONDS),
    "poller": partial(_outside_datagrams, "poll", delay=report.REPLY_SECONDS),
}
#: These mostly wait, so their networks can run at the same time.
MOSTLY_WAITING = {"paused", "stopped", "refusing", "silent", "kept", "fragments", "udp-clients", "poller"}
#: These break the link between two hosts.
NEEDS_LINK = {"refusing", "silent", "fragments"}
