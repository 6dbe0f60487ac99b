"""The hosts of one approach, and a log of every command that configures them."""

import subprocess
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from support.hosts import Host, Hosts, Namespace
from support.modes import MYSELF
from support.program import Program

from ..harness.procs import Unavailable
from ..harness.switch import command


class Testbed:
    """Hosts on an isolated bridge: one for the clients and the others for the service."""

    def __init__(self, count: int = 3) -> None:
        self.hosts = Hosts(count, lambda person: Path(command()), family=4)
        self.client, *self.servers = self.hosts
        self.steps: list[Host] = []
        """The host of each command so far."""
        self._namespaces: list[Namespace] = []
        for host in self.hosts:
            _disable_time_wait(host.namespace)

    def start_switches(self) -> None:
        """Start a switch as root on every host, forming one cluster."""
        # Use a thread, which Ctrl-C waits for, because a switch that is still starting cannot be stopped.
        with ThreadPoolExecutor(1) as pool:
            pool.submit(self.hosts.up).result()

    def run(self, host: Host, *argv: str, inside: Namespace | None = None) -> None:
        """Run a command on a host, or in a namespace on it. It must succeed."""
        self.steps.append(host)
        (inside or host.namespace).do(*argv)

    def ip(self, host: Host, args: str, inside: Namespace | None = None) -> None:
        self.run(host, "ip", *args.split(), inside=inside)

    def start(self, host: Host, argv: Sequence[str]) -> Program:
        """Start a program; `close` stops it if nothing else has."""
        self.steps.append(host)
        program = host.start(argv, "program", MYSELF)
        host.programs.append(program)
        return program

    def stop(self, host: Host, program: Program) -> None:
        """Send SIGTERM, and wait for the exit."""
        self.steps.append(host)
        program.stop()

    def add_namespace(self, host: Host) -> Namespace:
        self.steps.append(host)
        namespace = Namespace()
        self._namespaces.append(namespace)
        _disable_time_wait(namespace)
        return namespace

    def delete_namespace(self, host: Host, namespace: Namespace) -> None:
        self.steps.append(host)
        self._namespaces.remove(namespace)
        namespace.close()

    def close(self) -> None:
        try:
            self.hosts.close()
        finally:
            for namespace in self._namespaces:
                namespace.close()


@contextmanager
def as_unavailable() -> Iterator[None]:
    """Convert failures to Unavailable, including the assertions by which the tests' hosts report them."""
    try:
        yield
    except (AssertionError, OSError, subprocess.TimeoutExpired) as error:
        raise Unavailable(" ".join(str(error).split())[:500]) from None


def _disable_time_wait(namespace: Namespace) -> None:
    # Otherwise one run of short connections would use up the ports of the next.
    namespace.sysctl("net/ipv4/tcp_max_tw_buckets", 0)
