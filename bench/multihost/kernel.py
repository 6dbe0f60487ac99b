"""`make bench WHAT=kernel`: compares the kernel (BPF) generator with native TCP, a bridge and the default generator.

It writes a section of docs/results/performance.md.
It uses the tests' hosts.

TIME_WAIT is turned off on the hosts.
"""

import os
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial

from support.hosts import Host

from ..approaches.container import Container
from ..approaches.testbed import Testbed, as_unavailable
from ..harness import page
from ..harness.lab import Lab, need
from ..harness.paths import PERFORMANCE
from ..harness.procs import Unavailable, brief, until
from ..harness.record import Run
from ..host import stores, web
from ..report import kernel as report

_KERNEL = ("--generator", "kernel")
_PORTS = web.PORT, stores.REDIS_PORT
_CLIENT_TIMEOUT = 30.0
_BRIDGE, _GATEWAY, _SERVER, _CLIENT = "docker0", "172.17.0.1", "172.17.0.2", "172.17.0.3"
#: Each server has its own, so that the switch can give a client another worker than its server's.
_VIRTUAL_IPS = {web.PORT: "10.99.0.1", stores.REDIS_PORT: "10.99.0.2"}
_NAT = f"""
table ip nat {{
    chain prerouting {{
        type nat hook prerouting priority dstnat;
        fib daddr type local tcp dport {{ {", ".join(map(str, _PORTS))} }} dnat to {_SERVER}
    }}
    chain postrouting {{
        type nat hook postrouting priority srcnat;
        ip saddr {_GATEWAY}/24 oifname != "{_BRIDGE}" masquerade
    }}
}}
"""


@dataclass(frozen=True)
class Network:
    """The address to which clients connect, and the command prefixes of the clients and of one server."""

    address: str
    client: Sequence[str] = ()
    server: Sequence[str] = ()


#: The network of each server, by its port.
Networks = dict[int, Network]


def _native(bed: Testbed, client: Host, server: Host) -> Networks:
    return dict.fromkeys(_PORTS, Network("127.0.0.1" if client is server else server.address))


def _bridged(bed: Testbed, client: Host, server: Host) -> Networks:
    """Set up two containers: on one bridge without a firewall, or on two hosts with NAT and published ports."""
    for host in {client, server}:
        bed.ip(host, f"link add {_BRIDGE} up type bridge")
        bed.ip(host, f"address add {_GATEWAY}/24 dev {_BRIDGE}")
        if client is not server:
            host.namespace.sysctl("net/ipv4/ip_forward", 1)
            bed.run(host, "nft", _NAT)
    prefixes = []
    for host, address in ((client, _CLIENT), (server, _SERVER)):
        inside = Container(bed, host, address, bridge=_BRIDGE).namespace
        bed.ip(host, f"route add default via {_GATEWAY}", inside)
        prefixes.append(inside.enter())
    return dict.fromkeys(_PORTS, Network(_SERVER if client is server else server.address, *prefixes))


def _switched(
    client_args: Sequence[str], server_args: Sequence[str], bed: Testbed, client: Host, server: Host
) -> Networks:
    """Set up AppSwitch. Clients use a virtual IP, because redis-benchmark would resolve a name for each connection."""
    bed.start_switches()
    prefix = client.command_line([], options=client_args)
    return {
        port: Network(address, prefix, server.command_line([], ip=address, options=server_args))
        for port, address in _VIRTUAL_IPS.items()
    }


_NETWORKS: dict[str, Callable[[Testbed, Host, Host], Networks]] = {
    report.NATIVE: _native,
    report.BRIDGE: _bridged,
    report.DEFAULT: partial(_switched, (), ()),
    report.KERNEL: partial(_switched, _KERNEL, _KERNEL),
    report.FALLBACK: partial(_switched, ("--transport", "tcp"), _KERNEL),
}


class Column:
    """One column of the result: nginx, Redis and their clients, on hosts that no other column uses."""

    def __init__(self, lab: Lab, bed: Testbed, case: str, name: str) -> None:
        self._lab, self._bed, self._name = lab, bed, name
        self._redis = stores.RedisClient(lab, self._run_client, stores.REDIS_PORT)
        server = bed.client if case == report.ONE_HOST else bed.servers[0]
        self._networks = _NETWORKS[name](bed, bed.client, server)
        self._client = self._networks[web.PORT].client
        commands = web.nginx(lab, server.base.name, str(web.PORT)), stores.redis(lab)("0.0.0.0", stores.REDIS_PORT)
        for argv, port in zip(commands, _PORTS, strict=True):
            bed.start(server, [*self._networks[port].server, *argv])
            if name in (report.NATIVE, report.BRIDGE):
                until(partial(self._listens, server, port), f"the start of {argv[0]}")
            else:
                bed.client.wait_service(_VIRTUAL_IPS[port], port)
        if name == report.KERNEL:
            # The map compiler runs only while such a program does, and uses the fallback until it has probed the path.
            bed.start(bed.client, [*self._client, "sleep", "inf"])
            until(self._connects_directly, "a connection by the direct path", pause=0.2)

    def rate(self, cell: str) -> float:
        """Return the requests per second of one run. Raises Unavailable if a request fails or takes the wrong path."""
        if self._name != report.KERNEL:
            return self._load(cell)
        direct, fallback = self._count("kernel"), self._count("fallback")
        rate = self._load(cell)
        if self._count("fallback") > fallback:
            raise Unavailable("connections took the fallback")
        until(lambda: self._count("kernel") > direct, "a connection by the direct path")
        return rate

    def _load(self, cell: str) -> float:
        address = self._networks[stores.REDIS_PORT if cell == report.REDIS else web.PORT].address
        if cell == report.REDIS:
            return self._redis.new_connections(address)
        return web.parse(self._run_client(web.wrk(self._lab, f"{address}:{web.PORT}", keep_alive=cell == report.KEPT)))

    def _listens(self, server: Host, port: int) -> bool:
        return bool(server.namespace.do(*self._networks[port].server, "ss", "-Hltn", f"sport = :{port}"))

    def _connects_directly(self) -> bool:
        self._run_client(["redis-cli", "-h", _VIRTUAL_IPS[stores.REDIS_PORT], "ping"])
        return self._count("kernel") > 0

    def _run_client(self, argv: Sequence[str]) -> str:
        program = self._bed.start(self._bed.client, [*self._client, *argv])
        if program.wait(_CLIENT_TIMEOUT):
            raise Unavailable(f"{argv[0]} failed: {brief(program.errors())}")
        return program.output()

    def _count(self, counter: str) -> int:
        return sum(host.counters()[counter] for host in self._bed.hosts)


def _column(lab: Lab, case: str, name: str, stack: ExitStack) -> Callable[[str], float]:
    with as_unavailable():
        bed = stack.enter_context(closing(Testbed(1 if case == report.ONE_HOST else 2)))
        return as_unavailable()(Column(lab, bed, case, name).rate)


def measure(lab: Lab, cases: Sequence[str]) -> None:
    if os.geteuid() != 0:
        raise Unavailable("network namespaces need root: run this with sudo")
    need("ip", "ss", "nsenter", "nft", "nginx", "wrk", "redis-server", "redis-benchmark", "redis-cli")
    for case in cases:
        cells = report.CASES[case]
        with as_unavailable(), ExitStack() as stack:
            columns: dict[str, Callable[[str], float]] = {}
            for name in _NETWORKS:
                lab.offer(columns, case, cells, name, partial(_column, lab, case, name), stack)
            lab.alternate(case, cells, columns, partial(lab.results.put, case))


def write(run: Run) -> dict[str, str]:
    return {PERFORMANCE: report.markdown(run)}


PAGE = page.Page(report.NAME, list(report.CASES), measure, write)

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
