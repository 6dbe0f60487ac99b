"""Measures `appswitch forward` beside socat and `ssh -L`: `make bench WHAT=forward`, as root.

Each route leads one port to nginx, and the next port to iperf3.

socat forks for each connection, and has a buffer of 256 KiB. `ssh -L` leads straight to a server without AppSwitch.

New connections are bound by trapped calls: a forwarder makes more than a dozen for each, most of them to pass resets
and half-closes on. With `--via`, the data passes through one more process at each end, and here those compete with
ssh's encryption for the cores.
"""

import json
import os
import re
import sys
import time
from collections.abc import Sequence
from contextlib import closing
from typing import NamedTuple

from support.command import command_for
from support.hosts import Host, Hosts
from support.modes import MODES, MYSELF, ORDINARY
from support.program import Program
from support.sshd import SshServer

from ..harness import page
from ..harness.lab import Lab
from ..harness.paths import PERFORMANCE
from ..harness.procs import Unavailable, until
from ..harness.record import Run
from ..report import forward as report
from ..report.forward import LOCAL, NAMED, OWN, VIA

_SERVER_PORT = 7000
_NGINX = """
daemon off; pid {folder}/{name}.pid; events {{}}
http {{ access_log off; server {{ listen {port} backlog=4096; return 200; }} }}
"""


class Route(NamedTuple):
    """Where a client runs, and what it connects to. It is a program unless the address is the machine's loopback."""

    host: Host
    port: int
    address: str = "127.0.0.1"

    def run(self, *argv: str) -> Program:
        is_program = self.address != "127.0.0.1"
        client = self.host.run(argv) if is_program else self.host.start(argv, "client", ORDINARY)
        client.wait()
        return client

    def works(self) -> bool:
        return self.run("curl", "-f", f"http://{self.address}:{self.port}/").returncode == 0

    def measure(self, cell: str, seconds: str) -> float:
        if cell == report.NEW:
            url = f"http://{self.address}:{self.port}/"
            output = self.run("wrk", "-t1", "-c16", "-d", seconds, "-H", "Connection: close", url).output()
            if "errors" in output or not (match := re.search(r"Requests/sec: +(\S+)", output)):
                raise Unavailable(f"wrk has failed at port {self.port}: {output}")
            return float(match[1])
        time.sleep(0.3)  # the server of iperf3 reopens its listener after each client
        options = ["--json", "-t", seconds, *(["--reverse"] if cell == report.DOWNLOAD else [])]
        result = json.loads(self.run("iperf3", "-c", self.address, "-p", str(self.port + 1), *options).output())
        if "error" in result:
            raise Unavailable(f"iperf3 has failed at port {self.port + 1}: {result['error']}")
        return float(result["end"]["sum_received"]["bits_per_second"]) / 1e9


def _servers(host: Host, name: str) -> list[str]:
    config = host.work / f"{name}.conf"
    config.write_text(_NGINX.format(folder=host.work, name=name, port=_SERVER_PORT))
    return ["sh", "-c", f"iperf3 -s -p {_SERVER_PORT + 1} & exec nginx -e stderr -c {config}"]


def _forwards(port: int, target: str) -> list[str]:
    return [f"{port + offset}:{target}:{_SERVER_PORT + offset}" for offset in (0, 1)]


def _socat(port: int, target: str) -> list[str]:
    pairs = (text.split(":", 1) for text in _forwards(port, target))
    commands = [f"socat -b 262144 TCP-LISTEN:{local},fork,backlog=4096,nodelay TCP:{to},nodelay" for local, to in pairs]
    return ["sh", "-c", " & ".join(commands)]


def _start_routes(hosts: Hosts, ssh: SshServer, command: str) -> dict[tuple[str, str], Route]:
    """Start the servers and the forwarders, and return the route of each case and variant."""
    server, laptop = hosts

    def start(host: Host, *argv: str) -> None:
        host.programs.append(host.start(ssh.with_account(list(argv), ORDINARY), "peer", MYSELF))

    server.run(_servers(server, "web"), name="web")
    for host in hosts:
        start(host, *_servers(host, "native"))
    server.wait_service("web", count=2)
    start(server, *_socat(7010, "127.0.0.1"))
    server.run(_socat(7020, "web"), name="inward", options=["--expose=7020", "--expose=7021"])
    start(server, command, "forward", *_forwards(7030, "web"))
    server.run(_socat(7040, laptop.address), name="socat")
    start(server, command, "forward", "--name=forwarder", *_forwards(7050, laptop.address))
    start(laptop, "ssh", "-N", *(f"-L{text}" for text in _forwards(7060, "127.0.0.1")), "plain")
    start(laptop, command, "forward", "--via=plain", *_forwards(7070, "web"))
    return {
        (LOCAL, report.DIRECT): Route(server, _SERVER_PORT),
        (LOCAL, report.PLAIN_SOCAT): Route(server, 7010),
        (LOCAL, report.SOCAT): Route(server, 7020),
        (LOCAL, OWN[LOCAL]): Route(server, 7030),
        (NAMED, report.SOCAT): Route(server, 7040, "socat"),
        (NAMED, OWN[NAMED]): Route(server, 7050, "forwarder"),
        (VIA, report.SSH): Route(laptop, 7060),
        (VIA, OWN[VIA]): Route(laptop, 7070),
    }


def measure(lab: Lab, cases: Sequence[str]) -> None:
    if os.geteuid() != 0:
        raise Unavailable("network namespaces need root: run this with sudo")
    command = command_for(ORDINARY, lab.folder)
    with closing(Hosts(2, lambda _: command, mode=MODES[2])) as hosts:
        hosts[0].up()
        routes = _start_routes(hosts, SshServer(hosts[0], command), str(command))
        for route in routes.values():
            until(route.works, f"the route at port {route.port}")
        for cell in report.CELLS:
            seconds = lab.settings.requests_s if cell == report.NEW else lab.settings.stream_s
            for _ in range(lab.settings.rounds):
                for (case, variant), route in routes.items():
                    if case in cases:
                        lab.results.add(case, cell, variant, route.measure(cell, f"{seconds:.0f}"))


def write(run: Run) -> dict[str, str]:
    return {PERFORMANCE: report.markdown(run)}


PAGE = page.Page(report.NAME, report.CASES, measure, write)

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
