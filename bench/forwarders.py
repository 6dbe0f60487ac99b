"""What a user would pick instead of AppSwitch, set up between a client and a server.

A namespace of the run's own stands for the host, so no port is opened on the machine and no route leads out.
"""

from __future__ import annotations

import json
import socket
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from .lab import Lab, need, wait_listening
from .namespace import Namespace
from .procs import Unavailable, brief, until

LOOPBACK = "127.0.0.1"
SLIRP_HOST = "10.0.2.2"
"""The address at which slirp4netns offers the host's loopback."""
SIDECAR_OFFSET = 10_000
"""Each sidecar listens this far above the port that it forwards to."""

HAPROXY_DEFAULTS = """\
global
    maxconn 400
defaults
    mode tcp
    timeout connect 5s
    timeout client 30s
    timeout server 30s
"""


@dataclass(frozen=True)
class Route:
    """Where server and client run. The client reaches a server's port at `address`, `port_offset` above it."""

    server: Namespace
    client: Namespace
    address: str = LOOPBACK
    port_offset: int = 0


def direct(lab: Lab, own: ExitStack, ports: Sequence[int]) -> Route:
    """Nothing in between: one loopback."""
    host = _namespace(lab, own)
    return Route(host, host)


def haproxy(lab: Lab, own: ExitStack, ports: Sequence[int]) -> Route:
    """The client's sidecar and the server's, in TCP mode, on one loopback."""
    need("haproxy")
    host = _namespace(lab, own)
    for hop in range(2):
        targets = [port + hop * SIDECAR_OFFSET for port in ports]
        sections = [
            f"listen to{port}\n    bind {LOOPBACK}:{port + SIDECAR_OFFSET}\n    server next {LOOPBACK}:{port}\n"
            for port in targets
        ]
        config = lab.folder / f"haproxy{hop}.cfg"
        config.write_text(HAPROXY_DEFAULTS + "".join(sections))
        sidecar = _start(lab, own, host, ["haproxy", "-db", "-f", str(config)], config.with_suffix(".log"))
        for port in targets:
            wait_listening(sidecar.pid, port + SIDECAR_OFFSET)
    return Route(host, host, port_offset=2 * SIDECAR_OFFSET)


def pasta(lab: Lab, own: ExitStack, ports: Sequence[int]) -> Route:
    """The server publishes its ports, and the client has them on its loopback: both splice, pasta's fastest path."""
    need("pasta")
    host = _namespace(lab, own)
    # pasta copies a device with a default route. Both ends of this one are in the same namespace.
    host.ip("link add eth0 type veth peer name eth1")
    host.ip("link set eth1 up")
    host.ip("link set eth0 up")
    host.ip("address add 198.51.100.2/24 dev eth0")
    host.ip("route add default via 198.51.100.1")
    route = Route(_namespace(lab, own, host), _namespace(lab, own, host))
    forwarded = ",".join(map(str, ports))
    # Started by root it would become nobody, who cannot enter root's namespaces.
    common = ["pasta", "--foreground", "--stderr", "--runas", "0", "--config-net", "-4", "-u", "none", "-U", "none"]
    for guest, options, listens_in in (
        (route.server, ["-t", forwarded, "-T", "none"], host),
        (route.client, ["-t", "none", "-T", forwarded], route.client),
    ):
        _attach(lab, own, host, guest, [*common, *options, str(guest.pid)])
        for port in ports:
            wait_listening(listens_in.pid, port)
    return route


def slirp4netns(lab: Lab, own: ExitStack, ports: Sequence[int]) -> Route:
    """The server publishes its ports, and the client calls the host; with the MTU that Podman sets."""
    need("slirp4netns")
    host = _namespace(lab, own)
    route = Route(_namespace(lab, own, host), _namespace(lab, own, host), SLIRP_HOST)
    api = lab.folder / "slirp4netns.sock"
    common = ["slirp4netns", "--configure", "--mtu=65520", "--disable-dns"]
    for guest, options in ((route.server, [f"--api-socket={api}"]), (route.client, [])):
        _attach(lab, own, host, guest, [*common, *options, str(guest.pid), "tap0"])
    for port in ports:
        _publish(api, port)
        wait_listening(host.pid, port)
    return route


def _publish(api: Path, port: int) -> None:
    arguments = {"proto": "tcp", "host_addr": LOOPBACK, "host_port": port, "guest_port": port}
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(10)
        until(lambda: connection.connect_ex(str(api)) == 0, "a connection to slirp4netns")
        try:
            connection.sendall(json.dumps({"execute": "add_hostfwd", "arguments": arguments}).encode())
            connection.shutdown(socket.SHUT_WR)
            reply = connection.recv(4096).decode()
        except OSError as error:
            reply = str(error)
    if '"return"' not in reply:
        raise Unavailable(f"slirp4netns did not publish a port: {brief(reply)}")


def _namespace(lab: Lab, own: ExitStack, host: Namespace | None = None) -> Namespace:
    """A host, or a rootless container on one."""
    namespace = Namespace(lab.procs, host, rootless=host is not None)
    own.callback(namespace.close)
    return namespace


def _start(lab: Lab, own: ExitStack, host: Namespace, argv: Sequence[str], log: Path) -> subprocess.Popen[bytes]:
    process = lab.procs.spawn([*host.enter, *argv], out=log, err=log)
    own.callback(lab.procs.stop, process)
    return process


def _attach(lab: Lab, own: ExitStack, host: Namespace, guest: Namespace, argv: Sequence[str]) -> None:
    """Start a program that gives `guest` a network, and wait until it has."""
    log = lab.folder / f"{argv[0]}-{guest.pid}.log"
    process = _start(lab, own, host, argv, log)

    def configured() -> str:
        if process.poll() is not None:
            raise Unavailable(f"{argv[0]} ended: {brief(log.read_text(errors='replace'))}")
        return guest.ip("route show default")

    until(configured, f"a default route from {argv[0]}")
