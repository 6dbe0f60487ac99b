"""Runs nginx and wrk for the benchmarks, and measures nginx as a reverse proxy."""

import os
import re
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from ..harness.bridge import ADDRESSES, Bridge
from ..harness.lab import Lab, free_port, need, wait_listening
from ..harness.procs import Unavailable
from ..harness.stats import Load

CASE = "http"
NEW, KEPT = CELLS = "nginx as a proxy, new connections", "nginx as a proxy, only clients keep connections"
NATIVE, BRIDGE, APPSWITCH = "native loopback", "veth + bridge", Lab.APPSWITCH
SERVICE, PROXY = "bench-nginx", "bench-proxy"
PORT = 8080
WORKERS, THREADS, CONNECTIONS = 2, 2, 16
MAX_CLIENTS = 1024  # of one worker
BODY = b"x" * 612  # the size of nginx's welcome page

Measure = Callable[[str], float]

CONFIG = """\
worker_processes {workers};
daemon off;
pid {folder}/nginx.pid;
error_log stderr crit;
events {{ worker_connections {connections}; }}
http {{
    access_log off;
    client_header_timeout 1h;
    keepalive_requests 1000000000;
    client_body_temp_path {folder}/body;
    proxy_temp_path {folder}/proxy;
    fastcgi_temp_path {folder}/fastcgi;
    uwsgi_temp_path {folder}/uwsgi;
    scgi_temp_path {folder}/scgi;
    server {{
        listen {listen};
        {content}
    }}
}}
"""


def parse(text: str) -> float:
    """Return the requests per second from wrk's report. Raises Unavailable if it reports errors."""
    found = re.search(r"^Requests/sec:\s*([0-9.]+)", text, re.MULTILINE)
    errors = re.search(r"^\s*(Socket errors:.*|Non-2xx.*)$", text, re.MULTILINE)
    if errors:
        raise Unavailable(f"wrk reports {errors[1].strip()}")
    if not found or float(found[1]) == 0:
        raise Unavailable("wrk got no answer")
    return float(found[1])


def parse_count(text: str) -> int:
    """Return the number of requests from wrk's report."""
    found = re.search(r"^\s*([1-9][0-9]*) requests in ", text, re.MULTILINE)
    if not found:
        raise Unavailable("wrk got no answer")
    return int(found[1])


def parse_load(text: str) -> Load:
    """Return the requests and their rate from wrk's report. Raises Unavailable if it reports errors."""
    rate = parse(text)
    return Load(parse_count(text), rate)


def run(lab: Lab) -> None:
    """Measure all cells natively, over a bridge and under AppSwitch."""
    need("nginx", "wrk")
    with ExitStack() as stack:
        variants: dict[str, Measure] = {}
        lab.offer(variants, CASE, CELLS, NATIVE, lambda cleanup: _native(lab, cleanup), stack)
        lab.offer(variants, CASE, CELLS, BRIDGE, lambda cleanup: _bridge(lab, cleanup), stack)
        for name, without in lab.BOTH_WAYS.items():
            lab.offer(variants, CASE, CELLS, name, partial(_appswitch, lab, without), stack)
        lab.alternate(CASE, CELLS, variants, partial(lab.results.put, CASE), reference=lab.NO_CORE)


def nginx(
    lab: Lab,
    name: str,
    listen: str,
    upstream: str = "",
    *,
    location: str = "",
    workers: int = WORKERS,
    connections: int = MAX_CLIENTS,
    owner: int | None = None,
) -> list[str]:
    """Configure nginx and return its command.

    It serves a file, or proxies to `upstream` without keep-alive, or follows the directives in `location`. `owner` is
    the ordinary user who will start it.
    """
    folder = lab.folder / f"nginx-{name}"
    (folder / "root").mkdir(parents=True)
    if owner is not None:
        os.chown(folder, owner, owner)
    (folder / "root" / "index.html").write_bytes(BODY)
    location = f"proxy_pass http://{upstream};" if upstream else location
    content = f"location / {{ {location} }}" if location else f"root {folder}/root;"
    config = folder / "nginx.conf"
    config.write_text(
        CONFIG.format(workers=workers, connections=connections, folder=folder, listen=listen, content=content)
    )
    return ["nginx", "-e", "stderr", "-p", str(folder), "-c", str(config)]


def wrk(lab: Lab, host: str, *, keep_alive: bool, connections: int = CONNECTIONS) -> list[str]:
    """Return the command line of one wrk run."""
    header = [] if keep_alive else ["-H", "Connection: close"]
    # wrk takes whole seconds only.
    seconds = max(1, round(lab.settings.requests_s))
    return ["wrk", f"-t{THREADS}", f"-c{connections}", f"-d{seconds}s", *header, f"http://{host}/"]


def _errors(lab: Lab, name: str) -> Path:
    return lab.folder / f"nginx-{name}.err"


def _native(lab: Lab, cleanup: ExitStack) -> Measure:
    hosts = []
    for name in ("native", "native-proxy"):
        port = free_port()
        argv = nginx(lab, name, f"127.0.0.1:{port}", *hosts[:1])
        server = lab.procs.spawn(argv, err=_errors(lab, name))
        cleanup.callback(lab.procs.stop, server)
        wait_listening(server.pid, port)
        hosts.append(f"127.0.0.1:{port}")
    return lambda cell: parse(lab.procs.run(wrk(lab, hosts[1], keep_alive=cell == KEPT)))


def _bridge(lab: Lab, cleanup: ExitStack) -> Measure:
    """Run the server, the proxy and the client in separate namespaces, like containers."""
    bridge = Bridge(lab.procs, 3)
    hosts = [f"{address}:{PORT}" for address in ADDRESSES[:2]]
    for index, (name, upstream) in enumerate((("bridge", ""), ("bridge-proxy", hosts[0]))):
        argv = nginx(lab, name, hosts[index], upstream)
        server = lab.procs.spawn([*bridge.ends[index], *argv], err=_errors(lab, name))
        cleanup.callback(lab.procs.stop, server)
        wait_listening(server.pid, PORT)
    return lambda cell: parse(lab.procs.run([*bridge.client, *wrk(lab, hosts[1], keep_alive=cell == KEPT)]))


def _appswitch(lab: Lab, without: str, cleanup: ExitStack) -> Measure:
    switch = cleanup.enter_context(lab.switch(without=without))
    for name, upstream in ((SERVICE, ""), (PROXY, SERVICE)):
        argv = switch.run(*nginx(lab, name + without, "80", upstream), name=name)
        server = lab.procs.spawn(argv, err=_errors(lab, name), env=switch.env)
        cleanup.callback(lab.procs.stop, server)
        switch.wait_service(name, server)
    return lambda cell: parse(lab.procs.run(switch.run(*wrk(lab, PROXY, keep_alive=cell == KEPT)), env=switch.env))
