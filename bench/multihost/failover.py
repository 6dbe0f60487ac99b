"""Measures what the chance to fail over costs a client's new connections: `make bench WHAT=failover`.

Each client connects to a service with one instance, and to one with two, on another host. The link has a delay
(delay.py), because a connect that ends within its call never needs a placeholder. harness/page.py has the options.
"""

import os
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

from support.hosts import Host, Hosts

from ..harness import page
from ..harness.lab import Lab, need, parse_load
from ..harness.paths import PROGRAMS, ROOT
from ..harness.procs import Unavailable, brief, until
from ..harness.stats import Load
from ..harness.variants import Variant
from ..host import web
from ..report import failover as report
from . import delay

_NATIVE_PROXY_PORT = 8080
_GET_JS = ROOT / "bench/workloads/programs/get.js"
#: The server closes each connection, so that every request needs a new one.
_SERVER = "keepalive_timeout 0; return 200 ok;"


class Pair:
    """A client's host and a server's host of one variant, with their servers and nginx proxies."""

    def __init__(self, lab: Lab, stack: ExitStack, variant: Variant) -> None:
        self._lab, self._stack = lab, stack
        self._is_native = variant.network == report.NATIVE
        self._label = f"failover-{len(list(lab.folder.iterdir()))}"
        environment = {"APPSWITCH_WITHOUT": variant.without}
        hosts = stack.enter_context(closing(Hosts(2, lambda _: Path(variant.executable), env=environment, networks=0)))
        self._client, self._server = hosts
        delay.start_link(lab, hosts, self._label)
        for host in hosts:
            host.namespace.sysctl("net/ipv4/tcp_max_tw_buckets", 0)  # or TIME_WAIT would exhaust the ports
        #: The addresses of the server and of its proxy, by the number of instances.
        self._targets: dict[int, tuple[str, str]] = {}
        if self._is_native:
            self._serve_natively()
        else:
            self._client.up("--node-interface", delay.DEVICE)
            self._server.up("--node-interface", delay.DEVICE, "--join", self._client.token())
            hosts.await_members()
            for count in report.INSTANCES:
                self._serve(count)

    def _serve_natively(self) -> None:
        server = web.nginx(self._lab, self._label, "80", location=_SERVER, workers=1)
        proxy = web.nginx(self._lab, f"{self._label}-proxy", str(_NATIVE_PROXY_PORT), self._server.address, workers=1)
        for host, argv in ((self._server, server), (self._client, proxy)):
            self._stack.callback(delay.start_native(host, argv).stop)
            until(partial(host.namespace.do, "ss", "-Hltn"), "a native server")
        self._targets = dict.fromkeys(report.INSTANCES, (self._server.address, f"127.0.0.1:{_NATIVE_PROXY_PORT}"))

    def _serve(self, count: int) -> None:
        server, proxy = f"10.99.0.{count}", f"10.99.1.{count}"
        for number in range(count):
            argv = web.nginx(self._lab, f"{self._label}-{count}-{number}", "80", location=_SERVER, workers=1)
            self._stack.callback(self._server.run(argv, ip=server).stop)
        argv = web.nginx(self._lab, f"{self._label}-{count}-proxy", "80", server, workers=1)
        self._stack.callback(self._client.run(argv, ip=proxy).stop)
        self._client.wait_service(server, 80, count)
        self._client.wait_service(proxy, 80)
        self._targets[count] = server, proxy

    def measure(self, cell: str) -> tuple[float, float]:
        """Return a client's connections per second, and the microseconds that its host's workers spend on each."""
        client, count = report.CELLS[cell]
        argv, parse = self._command(client, *self._targets[count])
        before = self._worker_seconds(self._client)
        program = delay.start_native(self._client, argv) if self._is_native else self._client.run(argv)
        if program.wait(delay.TIMEOUT_S):
            raise Unavailable(f"the client failed: {brief(program.errors())}")
        load = parse(program.output())
        return load.rate, 1e6 * (self._worker_seconds(self._client) - before) / load.requests

    def _command(self, client: str, server: str, proxy: str) -> tuple[list[str], Callable[[str], Load]]:
        seconds, url = f"{self._lab.settings.requests_s:g}", f"http://{server}/"
        wrk = partial(web.wrk, self._lab, connections=delay.CONNECTIONS)
        return {
            report.PYTHON: ([sys.executable, str(PROGRAMS / "get_with_timeout.py"), server, seconds], parse_load),
            report.PHP: (["php", "-n", str(PROGRAMS / "get.php"), url, seconds], parse_load),
            report.NODE: (["node", str(_GET_JS), url, str(delay.CONNECTIONS), seconds], parse_load),
            report.WRK: (wrk(server, keep_alive=False), web.parse_load),
            report.NGINX: (wrk(proxy, keep_alive=True), web.parse_load),
        }[client]

    def _worker_seconds(self, host: Host) -> float:
        return 0.0 if self._is_native else sum(delay.worker_seconds([host]).values())


def measure(lab: Lab, cases: Sequence[str]) -> None:
    """Measure all clients natively, under AppSwitch, and in the variants of `--compare`."""
    if os.geteuid() != 0:
        raise Unavailable("the hosts of a cluster are namespaces: run it as root")
    need("nginx", "node", "php", "wrk")

    def record(cell: str, variant: str, samples: list[tuple[float, float]]) -> None:
        lab.results.put(report.CASE, cell, variant, [rate for rate, _ in samples])
        lab.results.put(report.WORKER_TIME, cell, variant, [spent for _, spent in samples])

    try:
        with ExitStack() as stack:
            pairs = {variant.name: Pair(lab, stack, variant) for variant in lab.variants(report.NETWORKS)}
            lab.alternate(report.CASE, list(report.CELLS), {name: pair.measure for name, pair in pairs.items()}, record)
    except AssertionError as error:
        raise Unavailable(f"the hosts failed: {brief(str(error))}") from None


PAGE = page.Page(report.NAME, [report.CASE], measure, report.files, switches=[report.APPSWITCH])

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
