"""`make bench WHAT=secure`: compares a secure cluster with plain processes over its tunnel, stunnel and clear TCP.

It rewrites one section of docs/results/performance.md. It uses the tests' hosts, so tests/ must be on the path.

Throughput is what the server of iperf3 receives. TIME_WAIT is turned off.
"""

import json
import os
import pathlib
import subprocess
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from typing import Any

from appswitch.features.secure.trust import certificates
from appswitch.features.secure.trust.signing import Signer
from appswitch.linux.network.wireguard import USERSPACE
from appswitch.linux.process import procfs
from appswitch.model.secure import tunnel
from support.hosts import Host

from ..approaches.testbed import Testbed, as_unavailable
from ..harness import page
from ..harness.lab import Lab, need
from ..harness.paths import PERFORMANCE
from ..harness.procs import Unavailable, brief, until
from ..harness.record import Run
from ..host import web
from ..report import secure as report

_VIRTUAL_IP, _LOOPBACK = "10.99.0.1", "127.0.0.1"
_CLIENT_SECONDS = 30.0
_STUNNEL = """\
foreground = yes
syslog = no
debug = err
sslVersionMin = TLSv1.3
ciphersuites = {cipher}
cert = {certificate}
CAfile = {authority}
verifyChain = yes
"""


@dataclass(frozen=True)
class Path:
    """A variant's network path: the address to connect to, the address to bind, and each side's command prefix."""

    address: str
    bind: str
    client: Sequence[str] = ()
    server: Sequence[str] = ()


class Cluster:
    """Two hosts of a secure cluster. All variants share them, on different ports."""

    def __init__(self, lab: Lab, bed: Testbed) -> None:
        self.lab, self.bed = lab, bed
        self.client, self.server = bed.hosts
        with ThreadPoolExecutor(1) as pool:  # Ctrl-C waits for the thread: a starting switch cannot be stopped
            pool.submit(self._up).result()
        self.device, _ = _tunnel_of(self.client)

    def _up(self) -> None:
        env = {"PATH": os.environ["PATH"]}  # it chooses the wireguard-go
        self.client.up("--node-interface", "eth0", "--secure", "--tunnel-ports", "all", env=env)
        self.server.up("--join", self.client.token(), "--tunnel-ports", "all", env=env)
        self.bed.hosts.await_members()

    def link(self) -> dict[str, Any]:
        """Return the ip(8) description of the client's tunnel device."""
        return dict(json.loads(self.client.namespace.ip(f"-json -statistics link show {self.device}"))[0])

    def tunnelled(self) -> int:
        """Return the bytes that the client's host has sent into the tunnel."""
        return int(self.link()["stats64"]["tx"]["bytes"])

    def describe(self) -> dict[str, str]:
        return {
            report.WIREGUARD: _wireguard_of(self.device),
            report.MTU: str(self.link()["mtu"]),
            report.STUNNEL: _version("stunnel4", "-version"),
        }

    def path(self, variant: str, ports: Sequence[int]) -> Path:
        if variant == report.APPSWITCH:
            return Path(
                _VIRTUAL_IP, "0.0.0.0", self.client.command_line([]), self.server.command_line([], ip=_VIRTUAL_IP)
            )
        if variant == report.STUNNEL:
            self._start_stunnels(ports)
            return Path(_LOOPBACK, _LOOPBACK)
        address = _tunnel_of(self.server)[1] if variant == report.TUNNEL else self.server.address
        return Path(address, address)

    def _start_stunnels(self, ports: Sequence[int]) -> None:
        """Start stunnel between the client's loopback and the server's, with mutual certificate verification."""
        folder, admin = self.lab.folder, Signer.generate()
        authority = certificates.Authority.create(admin, "bench")
        (trusted := folder / "authority.pem").write_bytes(certificates.pem(authority.der))
        outer = self.server.address
        for host, accept, connect in ((self.server, outer, _LOOPBACK), (self.client, _LOOPBACK, outer)):
            name, signer = f"stunnel{host.number}", Signer.generate()
            der = authority.issue(
                admin, certificates.CertificateRequest(name, signer.public, b""), host.address, "", host.number
            )
            (certificate := folder / f"{name}.pem").touch(0o600)
            certificate.write_bytes(certificates.pem(der) + signer.pem())
            text = _STUNNEL.format(cipher=report.CIPHER, certificate=certificate, authority=trusted)
            for port in ports:
                text += f"[{port}]\nclient = {'yes' if host is self.client else 'no'}\n"
                text += f"accept = {accept}:{port}\nconnect = {connect}:{port}\n"
            (config := folder / f"{name}.conf").write_text(text)
            self.bed.start(host, ["stunnel4", str(config)])
            for port in ports:
                _await_listener(host, accept, port)


class Variant:
    """iperf3, nginx and their clients on one path. iperf 2 would mistake a tunnel address for a multicast group."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self._cluster, self._name, lab = cluster, name, cluster.lab
        number = report.VARIANTS.index(name)
        self._iperf_port, self._web_port = ports = 5001 + number, web.PORT + number
        self._path = path = cluster.path(name, ports)
        iperf = ["iperf3", "-s", "-B", path.bind, "-p", str(self._iperf_port)]
        nginx = web.nginx(lab, f"secure{number}", f"{path.bind}:{self._web_port}")
        for argv, port in zip((iperf, nginx), ports, strict=True):
            cluster.bed.start(cluster.server, [*path.server, *argv])
            if name == report.APPSWITCH:
                cluster.client.wait_service(path.address, port)
            else:
                _await_listener(cluster.server, path.bind, port)

    def measure(self, cell: str) -> float:
        if cell == report.THROUGHPUT:
            return self._throughput()
        target = f"{self._path.address}:{self._web_port}"
        return web.parse(self._run(web.wrk(self._cluster.lab, target, keep_alive=False)))

    def _throughput(self) -> float:
        """Return the received Gbit/s. Raises Unavailable if the data took the wrong path."""
        cluster = self._cluster
        before, seconds = cluster.tunnelled(), report.transfer_seconds(cluster.lab.settings)
        target = ["-c", self._path.address, "-p", str(self._iperf_port)]
        result = json.loads(self._run(["iperf3", *target, "-l", f"{report.WRITE_KIB}K", "-t", str(seconds), "--json"]))
        if "error" in result:
            raise Unavailable(f"iperf3 failed: {result['error']}")
        arrived = result["end"]["sum_received"]
        if (cluster.tunnelled() - before >= arrived["bytes"]) != (self._name in (report.TUNNEL, report.APPSWITCH)):
            raise Unavailable("the tunnel's counter shows that the data took another way")
        return float(arrived["bits_per_second"]) / 1e9

    def _run(self, argv: Sequence[str]) -> str:
        program = self._cluster.bed.start(self._cluster.client, [*self._path.client, *argv])
        if program.wait(_CLIENT_SECONDS):
            raise Unavailable(f"{argv[0]} failed: {brief(program.errors())}")
        return program.output()


def _tunnel_of(host: Host) -> tuple[str, str]:
    """Return the name and address of the host's tunnel device."""
    [device] = json.loads(host.namespace.ip(f"-json -4 address show to {tunnel.NETWORK}"))
    [address] = (one["local"] for one in device["addr_info"] if one)
    return device["ifname"], address


def _wireguard_of(device: str) -> str:
    """Return the name and version of the WireGuard that serves this device."""
    for pid in procfs.processes():
        if procfs.process_name(pid) == USERSPACE and procfs.arguments(pid)[-1:] == [device]:
            program = pathlib.Path(f"/proc/{pid}/exe").resolve()
            # tools/new-engine.sh writes this file. Debian 13's program reports an older version than it is.
            package = program.parent.with_name("package-version")
            if package.exists():
                return f"{USERSPACE} {package.read_text().strip()} from Debian"
            return _version(str(program), "--version")
    return report.KERNEL


def _await_listener(host: Host, address: str, port: int) -> None:
    until(partial(host.namespace.do, "ss", "-Hltn", f"src {address}:{port}"), f"a listener on port {port}")


def _version(*argv: str) -> str:
    """Return a program's name and version, such as `stunnel 5.68`."""
    done = subprocess.run(argv, capture_output=True, text=True, timeout=10)
    lines = (line.split()[:2] for line in (done.stdout + done.stderr).splitlines())
    name = os.path.basename(argv[0])
    return next((" ".join(words) for words in lines if words and name.startswith(words[0])), name)


def _variant(cluster: Cluster, name: str, stack: ExitStack) -> Callable[[str], float]:
    with as_unavailable():
        return as_unavailable()(Variant(cluster, name).measure)


def measure(lab: Lab, cases: Sequence[str]) -> None:
    if os.geteuid() != 0:
        raise Unavailable("a secure cluster needs root: run this with sudo")
    need("ip", "ss", "nsenter", "nft", "wg", "stunnel4", "iperf3", "nginx", "wrk")
    with as_unavailable(), closing(Testbed(2)) as bed, ExitStack() as stack:
        cluster = Cluster(lab, bed)
        lab.machine |= cluster.describe()
        variants: dict[str, Callable[[str], float]] = {}
        for name in report.VARIANTS:
            lab.offer(variants, report.CASE, report.CELLS, name, partial(_variant, cluster, name), stack)
        lab.alternate(report.CASE, report.CELLS, variants, partial(lab.results.put, report.CASE))


def write(run: Run) -> dict[str, str]:
    return {PERFORMANCE: report.markdown(run)}


PAGE = page.Page("secure-benchmarks", [report.CASE], measure, write)

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
