"""The networks on which the situations run. Each has a host for clients, one for servers, and an outside."""

import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from support.hosts import Host
from support.internet import Internet
from support.modes import MYSELF
from support.program import Program, wait_until

from ..harness import switch
from ..harness.paths import PROGRAMS
from ..multihost.fleet import has_all_tunnels
from ..report.pressure import BRIDGE, ONE_HOST, SECURE

#: The outside namespace has all of these addresses.
_OUTSIDE_RANGE = "198.18.0.0/15"
OUTSIDE = "198.18.0.1"

#: Returns a server's command, given the address on which it must listen.
Command = Callable[[str], Sequence[str]]


class Instance(NamedTuple):
    """A running server, and the nft(8) expression that matches its incoming TCP packets."""

    program: Program
    packets: str


class Network:
    """Hosts on which programs find each other by name. On a single host, `near` and `far` are the same."""

    def __init__(self, hosts: Internet) -> None:
        self.hosts = hosts
        self.near = hosts[0]
        self.far = hosts[-1]

    def serve(self, host: Host, name: str, port: int, command: Command, options: Sequence[str] = ()) -> Instance:
        """Start an instance of a service, and wait until clients can reach it. `options` are those of `run`."""
        raise NotImplementedError

    def client(self, name: str, *arguments: object) -> Program:
        """Start programs/pressure_clients.py on the near host."""
        argv = [sys.executable, "-IS", str(PROGRAMS / "pressure_clients.py"), *map(str, arguments)]
        return self.run(self.near, argv, name, stdin=subprocess.PIPE)

    def serve_outside(self, argv: Sequence[str]) -> None:
        """Start a server in the outside namespace, and wait until it prints that it is ready."""
        _run_natively(self.far, [*self.hosts.outside.enter(), *argv], "outside").wait_output("^ready")

    def run(self, host: Host, argv: Sequence[str], name: str, **popen: Any) -> Program:
        """Start a program that can reach the services."""
        raise NotImplementedError


class Bridge(Network):
    """Gives each server an address of its own, and an entry in /etc/hosts."""

    def __init__(self, hosts: Internet) -> None:
        super().__init__(hosts)
        self.addresses: dict[str, list[str]] = {}
        self._unused = (f"10.77.0.{number}" for number in range(100, 128))
        # The client programs share an address, whereas containers would each have their own ports.
        self.near.namespace.sysctl("net/ipv4/ip_local_port_range", "1024 65535")

    def serve(self, host: Host, name: str, port: int, command: Command, options: Sequence[str] = ()) -> Instance:
        address = next(self._unused)
        host.namespace.ip(f"addr add {address}/24 dev eth0")
        self.addresses.setdefault(name, []).append(address)
        with self.near.hosts_file.open("a") as file:
            file.write(f"{address} {name}\n")
        program = self.run(host, command(address), name)
        wait_until(lambda: host.namespace.do("ss", "-Hlntu", "src", f"{address}:{port}"), lambda: str(program))
        return Instance(program, f"ip daddr {address} tcp dport {port}")

    def run(self, host: Host, argv: Sequence[str], name: str, **popen: Any) -> Program:
        return _run_natively(host, argv, name, env={"RESOLV_MULTI": "on"}, **popen)


class Switched(Network):
    """Runs every program under its host's switch."""

    def serve(self, host: Host, name: str, port: int, command: Command, options: Sequence[str] = ()) -> Instance:
        earlier = {row["instance"] for row in self.near.services(name, port)}
        program = host.run(command("0.0.0.0"), name=name, options=options)

        def new_row() -> dict[str, Any] | None:
            rows = self.near.services(name, port)
            return next((row for row in rows if row["instance"] not in earlier and row["state"] == "up"), None)

        row = wait_until(new_row, lambda: str(program))
        real_port = (row["address"] or "").rpartition(":")[2]
        return Instance(program, f"tcp dport {real_port}")

    def run(self, host: Host, argv: Sequence[str], name: str, **popen: Any) -> Program:
        return host.run(argv, name=name, **popen)


def _run_natively(host: Host, argv: Sequence[str], name: str, **popen: Any) -> Program:
    program = host.start(argv, name, MYSELF, **popen)
    host.programs.append(program)
    return program


@contextmanager
def create(name: str) -> Iterator[Network]:
    """Create a network, and end it with all its programs afterwards."""
    with closing(Internet(lambda _person: Path(switch.command()), 1 if name == ONE_HOST else 2)) as hosts:
        hosts.outside.ip(f"route add local {_OUTSIDE_RANGE} dev lo")
        for host in hosts:
            host.resolv_conf.write_text(f"nameserver {OUTSIDE}\n")
        if name == ONE_HOST:
            hosts[0].up()
        elif name != BRIDGE:
            hosts[0].up("--node-interface", "eth0", *(["--secure"] if name == SECURE else []))
            hosts[1].up("--join", hosts[0].token())
            hosts.await_members()
        if name == SECURE:
            wait_until(lambda: all(map(has_all_tunnels, hosts)), lambda: "the tunnel")
        yield Bridge(hosts) if name == BRIDGE else Switched(hosts)
