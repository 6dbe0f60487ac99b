"""The cases of busy servers. Each starts its servers on a network, and returns a client for each of its rows.

wrk keeps its connections to a proxy, and the idle clients send nothing. For the bridge and pasta, the other host is the
same as the outside. nginx adds a socket to its epoll before it connects it, so without root `run` gives it
`--trap-epoll`. Listing that epoll instead takes several milliseconds with 5,000 sockets.

Go connects for each request, because its default would keep a share of the connections that varies from run to run.
On the bridge and with pasta, both servers of `kernel-server` are alike, so their difference shows the noise.
"""

from functools import partial

from ..harness.lab import need
from ..harness.procs import until
from ..host import web
from ..report.busy import IDLE_COUNT
from ..workloads import stacks
from ..workloads.networks import APP, OUTSIDE, WEB
from ..workloads.stacks import Client, Stack
from .networks import KERNEL_SERVER, PAIR_PORTS, REMOTE, TWO_SWITCHES, Clustered
from .runner import Case

#: The descriptors that a server with idle clients needs.
DESCRIPTORS = IDLE_COUNT + 1024
_CONNECT_S = 120.0


def start_nginx(stack: Stack, program: str, port: int, upstream: str = "", workers: int = 1, flags: str = "") -> str:
    """Start nginx, and return its address and port. A single worker has all clients in its epoll."""
    owner = None if program == OUTSIDE else stack.network.user
    listen = f"{port} {flags}".strip()
    argv = web.nginx(stack.lab, stack.name, listen, upstream, workers=workers, connections=DESCRIPTORS, owner=owner)
    stack.serve(program, argv)
    address = f"{stack.network.address(program)}:{port}"
    stack.wait_for_page(f"http://{address}/")
    return address


def start_proxy(stack: Stack, upstream: str, port: int, idle_count: int) -> Client:
    """Start nginx as a proxy that has this many idle clients, and return a busy one."""
    need("wrk")
    part = stack.part(str(port))
    argv = web.wrk(stack.lab, start_nginx(part, WEB, port, upstream), keep_alive=True)
    if idle_count:
        _open_idle_connections(part, port, idle_count)
    return lambda: web.parse_load(part.run(argv))


def _proxy(stack: Stack) -> list[Client]:
    """Start a server on another host or in the outside, and two proxies to it, of which the second has idle clients."""
    upstream = start_nginx(stack, REMOTE if isinstance(stack.network, Clustered) else OUTSIDE, web.PORT)
    return list(map(partial(start_proxy, stack, upstream), PAIR_PORTS, (0, IDLE_COUNT), strict=True))


def _open_idle_connections(stack: Stack, port: int, count: int) -> None:
    holder = stacks.program_file(stack.lab, "idle_connections.py")
    stack.serve(APP, [stacks.PYTHON, "-I", holder, stack.network.address(WEB), str(port), str(count)])

    def is_ready() -> bool:
        stack.check_servers()
        return "ready" in stack.file(f"{APP}.log").read_text()

    until(is_ready, "the last idle connection", _CONNECT_S)


def go_clients(server: str, stack: Stack) -> list[Client]:
    """Start nginx, and return a Go client without idle descriptors and one with them."""
    client = stacks.go_client(stack.lab)
    url = f"http://{start_nginx(stack, server, web.PORT)}/"
    return [stacks.timed(stack, client, "-close", f"-idle={n}", url, str(web.CONNECTIONS)) for n in (0, IDLE_COUNT)]


def _kernel_server(stack: Stack) -> list[Client]:
    """Start nginx twice. Under a switch, the second has the kernel generator."""
    need("wrk")

    def start(program: str, port: int) -> Client:
        part = stack.part(program)
        argv = web.wrk(stack.lab, start_nginx(part, program, port, workers=web.WORKERS), keep_alive=False)
        return lambda: web.parse_load(part.run(argv))

    return list(map(start, (WEB, APP), PAIR_PORTS, strict=True))


#: The cases, by the names that `--only` takes. report/busy.py has their rows.
CASES = {
    "proxy-outside": Case(_proxy),
    "proxy-cluster": Case(_proxy, TWO_SWITCHES),
    "go": Case(partial(go_clients, WEB)),
    "go-outside": Case(partial(go_clients, OUTSIDE)),
    "kernel-server": Case(_kernel_server, KERNEL_SERVER),
}
