"""Compares an AppSwitch gateway with HAProxy in TCP mode. Both run on one host, between an outside client and servers.

It uses the tests' hosts, which are network namespaces.

The destination of the egress case is next to the gateway. The memory case does not count kernel memory, and the
machine's hard limit on open files sets its largest number of connections.
"""

import os
import re
import resource
import socket
import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

from support.delay import slow_link
from support.modes import MYSELF
from support.program import wait_until
from system.gateway.edge import OUTSIDE4, Edge

from ..harness import page
from ..harness.lab import Lab
from ..harness.procs import Unavailable, brief
from ..harness.throughput import repeat_if_late
from ..report import gateway as report

_GATEWAY = "10.78.0.1"
_NGINX = """
daemon off; master_process off; pid {folder}/nginx{port}.pid; events {{ worker_connections 30000; }}
http {{ access_log off; keepalive_requests 1000000; server {{ listen {port} backlog=4096; return 200 ok; }} }}
"""
_HAPROXY = """
global
  nbthread 1
  maxconn {connections}
  maxpipes 100
defaults
  mode tcp
  option splice-auto
  timeout connect 10s
  timeout client 10m
  timeout server 10m
"""
_CONNECT_SCRIPT = """
import asyncio, socket, sys, time
async def main():
    await asyncio.open_connection(sys.argv[1], int(sys.argv[2]))
    began = time.monotonic()
    await asyncio.gather(*(asyncio.open_connection(sys.argv[1], int(sys.argv[2])) for _ in range(int(sys.argv[3]))))
    print((time.monotonic() - began) * 1000, max(calls) * 1000)
class Timed(socket.socket):
    def connect(self, address):
        began = time.monotonic()
        try:
            super().connect(address)
        finally:
            calls.append(time.monotonic() - began)
calls, socket.socket = [], Timed
asyncio.run(main())
"""
_MAX_DESCRIPTORS = min(1 << 16, resource.getrlimit(resource.RLIMIT_NOFILE)[1])
#: Each connection takes two descriptors.
_COUNTS = [count for count in report.COUNTS if 2 * count + 1000 <= _MAX_DESCRIPTORS]
_MICROSECONDS = {"us": 1, "ms": 1e3, "s": 1e6}


class Setup:
    """One variant's path to nginx at `port` and to iperf at `port + 1`. `_pid` is the gateway or HAProxy."""

    def __init__(self, lab: Lab, edge: Edge, stack: ExitStack, variant: str, port: int) -> None:
        self._settings, self._port = lab.settings, port
        host, ports = edge.b if variant == report.NO_CORE else edge.a, (port, port + 1)
        direct = variant == report.DIRECT
        self._client, self._address = (edge.g1.namespace, host.address) if direct else (edge.outside, _GATEWAY)
        config = lab.folder / f"nginx{port}.conf"
        config.write_text(_NGINX.format(folder=lab.folder, port=port))
        servers = ["sh", "-c", f"iperf -s -p {port + 1} & exec nginx -e stderr -c {config}"]
        if variant in (report.DIRECT, report.HAPROXY):
            stack.callback(host.start(servers, "servers", MYSELF).stop)
        else:
            expose_at = [] if variant == report.EXPOSED else ["--at=gateways"]
            host.run(servers, name=f"servers{port}", options=[*(f"--expose={each}" for each in ports), *expose_at])
        self._pid = edge.g1.role("gateway")
        if variant in (report.HAPROXY, report.EXPOSED):
            config = lab.folder / f"haproxy{port}.conf"
            sections = (f"listen p{n}\n  bind {_GATEWAY}:{n}\n  server s {host.address}:{n}\n" for n in ports)
            config.write_text(_HAPROXY.format(connections=_COUNTS[-1] + 100) + "".join(sections))
            haproxy = edge.g1.start(["haproxy", "-f", str(config)], "haproxy", MYSELF)
            stack.callback(haproxy.stop)
            self._pid = haproxy.pid
        wait_until(lambda: self._client.call(self._is_reachable), host.describe)

    def _is_reachable(self) -> bool:
        try:
            self._request().close()
        except OSError:
            return False
        return True

    def _request(self) -> socket.socket:
        sock = socket.create_connection((self._address, self._port), 10)
        sock.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        if not sock.recv(1000):
            raise ConnectionResetError
        return sock

    def _run_and_match(self, pattern: str, *command: str) -> tuple[str, ...]:
        return _match(pattern, self._client.do(*command))

    def speed(self, cell: str) -> float:
        seconds = f"{2 * self._settings.requests_s:.0f}"
        wrk = "wrk", "-t1", "-d", seconds, f"http://{self._address}:{self._port}/"
        if cell == report.NEW:
            return float(*self._run_and_match(r"^Requests/sec: +(\S+)", *wrk, "-c16", "-H", "Connection: close"))
        if cell == report.LATENCY:
            number, unit = self._run_and_match(r"^ +50% +([\d.]+)(\w+)", *wrk, "-c1", "--latency")
            return float(number) * _MICROSECONDS[unit]
        seconds = f"{self._settings.stream_s:g}"
        iperf = f"iperf -c {self._address} -p {self._port + 1} -l {report.SIZES[cell]} -t {seconds} -y C"
        output = repeat_if_late(partial(self._client.do, *iperf.split()), float(seconds))
        return float(*_match(r"^(?:[^,]*,){8}([1-9]\d*)", output)) / 1e9

    def memory(self) -> list[float]:
        """Return the proxy's resident memory in MiB, for each number of idle connections in `_COUNTS`."""
        sizes, opened = [], 0
        with ExitStack() as held:
            for count in _COUNTS:
                self._client.call(
                    lambda more=count - opened: [held.enter_context(self._request()) for _ in range(more)]
                )
                opened, pages = count, int(Path(f"/proc/{self._pid}/statm").read_text().split()[1])
                sizes.append(pages * resource.getpagesize() / 2**20)
        return sizes


def _match(pattern: str, output: str) -> tuple[str, ...]:
    if "Socket errors" in output or not (match := re.search(pattern, output, re.MULTILINE)):
        raise Unavailable(f"errors, or no figure: {brief(output)}")
    return match.groups()


def _measure_egress(lab: Lab, edge: Edge) -> None:
    def connects(variant: str, cell: str) -> float:
        native = variant == report.NATIVE
        namespace, address = (edge.g2.namespace, edge.g2.address) if native else (edge.outside, OUTSIDE4)
        with namespace.call(lambda: socket.create_server((address, 0), backlog=1024)) as server:
            argv = [sys.executable, "-c", _CONNECT_SCRIPT, address, str(server.getsockname()[1]), str(report.CONNECTS)]
            if native:
                output = edge.a.namespace.do(*argv)
            else:
                output = edge.a.check(argv, options=["--egress", "gateway"], status=0).stdout
        return float(output.split()[cell == report.STALL])

    variants = {name: partial(connects, name) for name in (report.NATIVE, report.BY_GATEWAY)}
    with slow_link(edge.a.namespace, report.ROUND_TRIP):
        cells = report.ALL_CONNECTED, report.STALL
        lab.alternate(report.EGRESS, cells, variants, partial(lab.results.put, report.EGRESS))


def measure(lab: Lab, cases: Sequence[str]) -> None:
    if os.geteuid() != 0:
        raise Unavailable("network namespaces need root: run this with sudo")
    resource.setrlimit(resource.RLIMIT_NOFILE, (_MAX_DESCRIPTORS, _MAX_DESCRIPTORS))
    try:
        with closing(Edge(lambda _: Path(sys.executable).with_name("appswitch"))) as edge, ExitStack() as stack:
            for host in edge:
                host.namespace.sysctl("net/ipv4/tcp_max_tw_buckets", 0)  # or TIME_WAIT would exhaust the ports
            edge.begin(g1=("--gateway", _GATEWAY), g2=("--egress-gateway",), a=())
            edge.b.up("--join", edge.token, env={"APPSWITCH_WITHOUT": "core"})
            setups = {
                name: Setup(lab, edge, stack, name, 8000 + 2 * index) for index, name in enumerate(report.VARIANTS)
            }
            if report.SPEED in cases:
                variants = {name: setup.speed for name, setup in setups.items()}
                lab.alternate(report.SPEED, report.CELLS, variants, partial(lab.results.put, report.SPEED))
            if report.EGRESS in cases:
                _measure_egress(lab, edge)
            for name in (report.HAPROXY, report.GATEWAY) if report.MEMORY in cases else ():
                for count, size in zip(_COUNTS, setups[name].memory(), strict=True):
                    lab.results.put(report.MEMORY, str(count), name, [size])
    except (AssertionError, OSError, subprocess.TimeoutExpired) as error:
        raise Unavailable(f"the hosts failed: {str(error)[:3000]}") from None


PAGE = page.Page(report.NAME, [report.SPEED, report.EGRESS, report.MEMORY], measure, report.files)

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
