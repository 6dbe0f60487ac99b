"""Measures the request rates of nginx and Redis through AppSwitch and through its alternatives (forwarders.py).

All clients connect by address, so no lookup is measured.
"""

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial

from ..harness.lab import Lab, need, wait_listening
from . import forwarders, stores, web

CASE = "peers"
NGINX_NEW, NGINX_KEPT, REDIS_NEW = "nginx, new connections", "nginx, kept connections", "Redis, new connections"
CELLS = (NGINX_NEW, NGINX_KEPT, REDIS_NEW)
APPSWITCH = Lab.APPSWITCH
PORTS = {"nginx": web.PORT, "redis": stores.REDIS_PORT}

Measure = Callable[[str], float]
Connect = Callable[[Lab, ExitStack, Sequence[int]], forwarders.Route]

PEERS: dict[str, Connect] = {
    "two HAProxy": forwarders.haproxy,
    "pasta": forwarders.pasta,
    "slirp4netns": forwarders.slirp4netns,
}


def run(lab: Lab) -> None:
    """Measure AppSwitch and each alternative in turn."""
    need("nginx", "wrk", "redis-server", "redis-benchmark")
    with ExitStack() as stack:
        variants: dict[str, Measure] = {}
        lab.offer(variants, CASE, CELLS, APPSWITCH, partial(_appswitch, lab), stack)
        for name, connect in PEERS.items():
            lab.offer(variants, CASE, CELLS, name, partial(_forwarded, lab, name.split()[-1], connect), stack)
        lab.alternate(CASE, CELLS, variants, partial(lab.results.put, CASE))


def _servers(lab: Lab, label: str) -> dict[str, list[str]]:
    return {
        "nginx": web.nginx(lab, f"peers-{label}", str(PORTS["nginx"])),
        "redis": stores.redis(lab)("0.0.0.0", PORTS["redis"]),
    }


def _clients(lab: Lab, execute: Callable[[list[str]], str], addresses: dict[str, str], port_offset: int = 0) -> Measure:
    """Return a function that measures a cell. `execute` runs a client in the variant's network and returns its
    output.
    """
    nginx = f"{addresses['nginx']}:{PORTS['nginx'] + port_offset}"
    redis = stores.RedisClient(lab, execute, PORTS["redis"] + port_offset)

    def measure(cell: str) -> float:
        if cell == REDIS_NEW:
            return redis.new_connections(addresses["redis"])
        return web.parse(execute(web.wrk(lab, nginx, keep_alive=cell == NGINX_KEPT)))

    return measure


def _forwarded(lab: Lab, label: str, connect: Connect, stack: ExitStack) -> Measure:
    route = connect(lab, stack, list(PORTS.values()))
    for kind, argv in _servers(lab, label).items():
        stack.callback(lab.procs.stop, lab.procs.spawn([*route.server.enter, *argv]))
        wait_listening(route.server.pid, PORTS[kind])

    def execute(argv: list[str]) -> str:
        return lab.procs.run([*route.client.enter, *argv], name=argv[0])

    return _clients(lab, execute, dict.fromkeys(PORTS, route.address), route.port_offset)


def _appswitch(lab: Lab, stack: ExitStack) -> Measure:
    switch = stack.enter_context(lab.switch())
    addresses = {}
    for kind, argv in _servers(lab, "appswitch").items():
        name = f"bench-{kind}"
        server = lab.procs.spawn(switch.run(*argv, name=name), env=switch.env)
        stack.callback(lab.procs.stop, server)
        switch.wait_service(name, server)
        addresses[kind] = switch.address(name)
    return _clients(lab, lambda argv: lab.procs.run(switch.run(*argv), env=switch.env), addresses)
