"""Sets up the alternatives to AppSwitch (HAProxy, pasta, slirp4netns) between a client and a server, for peers.py.

A private namespace plays the host, so no port is opened on the machine and no route leads outside.
"""

import json
import socket
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from ..harness.lab import Lab, need, wait_listening
from ..harness.namespace import Namespace
from ..harness.procs import Unavailable, brief, until

LOOPBACK = "127.0.0.1"
SLIRP_HOST = "10.0.2.2"
"""The address at which slirp4netns offers the host's loopback."""
SIDECAR_OFFSET = 10_000
"""Each sidecar listens this far above the port that it forwards to."""

# Without --runas, pasta drops from root to the user `nobody`, who cannot enter root's namespaces.
_PASTA = ["pasta", "--foreground", "--stderr", "--runas", "0", "--config-net", "-4", "-U", "none"]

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
    """The server's and the client's namespaces. The client connects to `address`, at the port plus `port_offset`."""

    server: Namespace
    client: Namespace
    address: str = LOOPBACK
    port_offset: int = 0


def haproxy(lab: Lab, stack: ExitStack, ports: Sequence[int]) -> Route:
    """Put two HAProxy sidecars in TCP mode, the client's and the server's, between them on one loopback."""
    need("haproxy")
    host = _namespace(lab, stack)
    for hop in range(2):
        targets = [port + hop * SIDECAR_OFFSET for port in ports]
        sections = [
            f"listen to{port}\n    bind {LOOPBACK}:{port + SIDECAR_OFFSET}\n    server next {LOOPBACK}:{port}\n"
            for port in targets
        ]
        config = lab.folder / f"haproxy{hop}.cfg"
        config.write_text(HAPROXY_DEFAULTS + "".join(sections))
        sidecar = _start(lab, stack, host, ["haproxy", "-db", "-f", str(config)], config.with_suffix(".log"))
        for port in targets:
            wait_listening(sidecar.pid, port + SIDECAR_OFFSET)
    return Route(host, host, port_offset=2 * SIDECAR_OFFSET)


def pasta(lab: Lab, stack: ExitStack, ports: Sequence[int]) -> Route:
    """Publish the server's ports and map them to the client's loopback. Both hops splice, pasta's fastest path."""
    host = _namespace(lab, stack)
    # pasta needs a device with a default route as its template. Both ends of this veth are in the same namespace.
    host.ip("link add eth0 type veth peer name eth1")
    host.ip("link set eth1 up")
    host.ip("link set eth0 up")
    host.ip("address add 198.51.100.2/24 dev eth0")
    host.ip("route add default via 198.51.100.1")
    return pasta_on(host, lab, stack, ports)


def pasta_on(host: Namespace, lab: Lab, stack: ExitStack, ports: Sequence[int]) -> Route:
    """Do what `pasta` does on this host, which must have a default route."""
    need("pasta")
    route = Route(_namespace(lab, stack, host), _namespace(lab, stack, host))
    forwarded = ",".join(map(str, ports))
    for guest, options, listens_in in (
        (route.server, ["-t", forwarded, "-T", "none"], host),
        (route.client, ["-t", "none", "-T", forwarded], route.client),
    ):
        _attach(lab, stack, host, guest, [*_PASTA, "-u", "none", *options, str(guest.pid)])
        for port in ports:
            wait_listening(listens_in.pid, port)
    return route


def pasta_for_udp(host: Namespace, lab: Lab, stack: ExitStack, ports: Sequence[int]) -> Namespace:
    """Return a namespace whose UDP ports pasta publishes on this host, which must have a default route."""
    need("pasta")
    guest = _namespace(lab, stack, host)
    options = ["-t", "none", "-T", "none", "-u", ",".join(map(str, ports))]
    _attach(lab, stack, host, guest, [*_PASTA, *options, str(guest.pid)])
    return guest


def slirp4netns(lab: Lab, stack: ExitStack, ports: Sequence[int]) -> Route:
    """Publish the server's ports on the host, to which the client connects. The MTU is the one that Podman sets."""
    need("slirp4netns")
    host = _namespace(lab, stack)
    route = Route(_namespace(lab, stack, host), _namespace(lab, stack, host), SLIRP_HOST)
    api = lab.folder / "slirp4netns.sock"
    common = ["slirp4netns", "--configure", "--mtu=65520", "--disable-dns"]
    for guest, options in ((route.server, [f"--api-socket={api}"]), (route.client, [])):
        _attach(lab, stack, host, guest, [*common, *options, str(guest.pid), "tap0"])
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


def _namespace(lab: Lab, stack: ExitStack, host: Namespace | None = None) -> Namespace:
    """Create a namespace that plays a host or, if `host` is given, a rootless container on that host."""
    namespace = Namespace(lab.procs, host, rootless=host is not None)
    stack.callback(namespace.close)
    return namespace


def _start(lab: Lab, stack: ExitStack, host: Namespace, argv: Sequence[str], log: Path) -> subprocess.Popen[bytes]:
    process = lab.procs.spawn([*host.enter, *argv], out=log, err=log)
    stack.callback(lab.procs.stop, process)
    return process


def _attach(lab: Lab, stack: ExitStack, host: Namespace, guest: Namespace, argv: Sequence[str]) -> None:
    """Start a program that gives `guest` a network, and wait until `guest` has a default route."""
    log = lab.folder / f"{argv[0]}-{guest.pid}.log"
    process = _start(lab, stack, host, argv, log)

    def configured() -> str:
        if process.poll() is not None:
            raise Unavailable(f"{argv[0]} ended: {brief(log.read_text(errors='replace'))}")
        return guest.ip("route show default")

    until(configured, f"a default route from {argv[0]}")
