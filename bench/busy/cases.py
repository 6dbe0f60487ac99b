"""The cases. Each starts its servers on a network, and returns a client for each of its rows."""

from __future__ import annotations

from collections.abc import Callable

from ..harness import names
from ..harness.lab import need, parse_load
from ..harness.procs import until
from ..host import web
from ..report.busy import IDLE_COUNT
from ..workloads import stacks
from ..workloads.networks import APP, OUTSIDE, WEB
from ..workloads.stacks import Client, Stack
from .networks import PROXY_PORTS, REMOTE, Clustered

#: The descriptors that a server with idle clients needs.
DESCRIPTORS = IDLE_COUNT + 1024
_STREAM_PORT = "4433"
_CONNECT_S = 120.0


def _start_nginx(stack: Stack, program: str, port: int, upstream: str = "") -> str:
    """Start nginx with one worker, which then has all clients in its epoll. Return its address and port."""
    owner = None if program == OUTSIDE else stack.network.user
    argv = web.nginx(stack.lab, stack.name, str(port), upstream, workers=1, connections=DESCRIPTORS, owner=owner)
    stack.serve(program, argv)
    address = f"{stack.network.address(program)}:{port}"
    stack.wait_for_page(f"http://{address}/")
    return address


def _proxy(stack: Stack) -> list[Client]:
    """Start a server on another host or in the outside, and two proxies to it, of which the second has idle clients."""
    need("wrk")
    upstream = _start_nginx(stack, REMOTE if isinstance(stack.network, Clustered) else OUTSIDE, web.PORT)

    def start(port: int, idle_count: int) -> Client:
        part = stack.part(str(port))
        argv = web.wrk(stack.lab, _start_nginx(part, WEB, port, upstream), keep_alive=True)
        if idle_count:
            _hold_connections(part, port, idle_count)
        return lambda: web.parse_load(part.run(argv))

    return list(map(start, PROXY_PORTS, (0, IDLE_COUNT)))


def _hold_connections(stack: Stack, port: int, count: int) -> None:
    holder = stacks.program_file(stack.lab, "hold.py")
    stack.serve(APP, [stacks.PYTHON, "-I", holder, stack.network.address(WEB), str(port), str(count)])

    def is_ready() -> bool:
        stack.check_servers()
        return "ready" in stack.file(f"{APP}.log").read_text()

    until(is_ready, "the last idle connection", _CONNECT_S)


def _go(stack: Stack) -> list[Client]:
    client = stacks.go_client(stack.lab)
    url = f"http://{_start_nginx(stack, WEB, web.PORT)}/"
    return [stacks.timed(stack, client, "-close", f"-idle={n}", url, str(web.CONNECTIONS)) for n in (0, IDLE_COUNT)]


def _udp(stack: Stack) -> list[Client]:
    stack.serve(OUTSIDE, [*stack.lab.stream, "serve", _STREAM_PORT])
    server = stack.network.address(OUTSIDE), _STREAM_PORT

    def transfer(direction: str) -> Client:
        argv = [*stack.lab.stream, direction, *server, f"{stack.lab.settings.transfer_s:g}"]
        return lambda: parse_load(stack.run(argv))

    return [transfer("download"), transfer("upload")]


def _lookup(stack: Stack) -> list[Client]:
    def look_up(name: str, allowed: str = "") -> Client:
        argv = [*stack.lab.lookup, name, f"{stack.lab.settings.transfer_s:g}"]
        return lambda: parse_load(stack.run(argv, allowed))

    return [look_up(OUTSIDE), look_up(OUTSIDE, allowed=OUTSIDE), look_up(f"*.{names.WILDCARD}.{OUTSIDE}")]


#: The cases, by the names that `--only` takes. report/busy.py has their rows.
CASES: dict[str, Callable[[Stack], list[Client]]] = {
    "proxy-outside": _proxy,
    "proxy-cluster": _proxy,
    "go": _go,
    "udp": _udp,
    "lookup": _lookup,
}
#: The case whose switches have a second host.
CLUSTER_CASE = "proxy-cluster"
