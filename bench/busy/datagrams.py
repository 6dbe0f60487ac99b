"""Measures UDP and DNS that leave the host, as root: `python -m bench.busy.datagrams`. See harness/page.py.

The download and the upload have their server in the outside, and programs/stream.c describes their traffic. The time of
HTTP/3 includes the client's start and the handshake, and its file must arrive intact. The lookups call getaddrinfo(),
one at a time, for a name of dnsmasq. Only the switch applies the allow list.

Between hosts, a stream is limited by the kernel and by authenticating each packet, and a round trip by waking a relay
four times.
"""

import os
import sys
from collections.abc import Sequence

from ..harness import machine, names, page
from ..harness.lab import Lab, need, parse_load
from ..report import datagrams as report
from ..report.beside_pasta import NETWORKS, SWITCHES
from ..workloads import stacks
from ..workloads.networks import OUTSIDE
from ..workloads.stacks import Client, Stack
from . import runner
from .networks import ECHO, HTTP3, STREAM, TWO_HOSTS, UDP_PORTS
from .runner import Case

#: The seconds after which a stream that gets no answer counts as failed.
_TIMEOUT_S = 3
_CERTIFICATE = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bench.test"


def streams(stack: Stack, server: str, *directions: str) -> list[Client]:
    """Start the server of UDP streams as this program, and return a client for each direction."""
    port = str(UDP_PORTS[STREAM])
    stack.serve(server, [*stack.lab.stream, "serve", port])

    def command(direction: str, seconds: float) -> list[str]:
        argv = [*stack.lab.stream, direction, stack.network.address(server), port, f"{seconds:g}"]
        return ["timeout", f"{seconds + _TIMEOUT_S:g}", *argv]

    def transfer(direction: str) -> Client:
        return lambda: parse_load(stack.run(command(direction, stack.lab.settings.stream_s)))

    stack.wait(*command("download", 0))
    return list(map(transfer, directions))


def _http3(stack: Stack) -> Client:
    """Return a client that downloads a file from the second host, and counts each kB as a request."""
    need("gtlsclient", "openssl")
    key, certificate, small, large = map(stack.file, ("key.pem", "certificate.pem", "small", "large"))
    stack.lab.procs.run([*_CERTIFICATE.split(), "-keyout", str(key), "-out", str(certificate)])
    key.chmod(0o644)  # the server may belong to an ordinary user
    small.write_bytes(os.urandom(1000))
    large.write_bytes(os.urandom(report.download_mb(stack.lab.settings) * 10**6))
    port = str(UDP_PORTS[HTTP3])
    stack.serve(HTTP3, ["gtlsserver", "-q", f"--htdocs={large.parent}", "0.0.0.0", port, str(key), str(certificate)])
    client = stacks.PYTHON, "-I", stacks.program_file(stack.lab, "get_http3.py"), stack.network.address(HTTP3), port
    stack.wait(*client, str(small))
    return lambda: parse_load(stack.run([*client, str(large)]))


def round_trips(stack: Stack, server: str) -> Client:
    """Start an echo server for UDP as this program, and return a client that sends one datagram at a time."""
    port = str(UDP_PORTS[ECHO])
    stack.serve(server, [*stack.lab.udp, "echo", "0.0.0.0", port])
    argv = *stack.lab.udp, "ping", stack.network.address(server), port, str(report.EXCHANGE_BYTES)
    stack.wait(*argv, "0")
    return lambda: parse_load(stack.run([*argv, f"{stack.lab.settings.transfer_s:g}"]))


def _outside(stack: Stack) -> list[Client]:
    return streams(stack, OUTSIDE, "download", "upload")


def _between_hosts(stack: Stack) -> list[Client]:
    return [*streams(stack, STREAM, "download"), _http3(stack), round_trips(stack, ECHO)]


def _lookup(stack: Stack) -> list[Client]:
    def look_up(name: str, allowed: str = "") -> Client:
        argv = [*stack.lab.lookup, name, f"{stack.lab.settings.transfer_s:g}"]
        return lambda: parse_load(stack.run(argv, allowed))

    return [look_up(OUTSIDE), look_up(OUTSIDE, allowed=OUTSIDE), look_up(f"*.{names.WILDCARD}.{OUTSIDE}")]


#: The cases, by the names that `--only` takes. report/datagrams.py has their rows.
CASES = {"udp": Case(_outside), "udp-cluster": Case(_between_hosts, TWO_HOSTS), "lookup": Case(_lookup)}


def measure(lab: Lab, cases: Sequence[str]) -> None:
    """Measure one case after the other."""
    lab.machine[report.NGTCP2] = machine.package_version("ngtcp2-client")
    for case in cases:
        runner.compare(lab, case, CASES[case], report.ROWS[case])


PAGE = page.Page(report.NAME, list(CASES), measure, report.files, networks=NETWORKS, switches=SWITCHES)

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
