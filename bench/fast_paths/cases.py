"""The workloads of the fast paths. Each takes a value of APPSWITCH_WITHOUT, and returns one sample.

Every sample starts its own switches and servers. Two switches with the same settings can differ by several percent for
as long as they run, which rounds on the same ones would report as a gain.
"""

import itertools
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import NamedTuple

from support.modes import ORDINARY_ID

from ..busy import cases as busy
from ..busy import datagrams
from ..busy.networks import STREAM, Clustered, WithKernelServer
from ..harness.lab import Lab, need
from ..harness.procs import Unavailable, brief
from ..harness.variants import Variant
from ..host import web
from ..multihost import failover
from ..report import failover as failover_report
from ..report.busy import IDLE_COUNT
from ..report.fast_paths import FEWER_IDLE
from ..workloads import stacks
from ..workloads.networks import APP, OUTSIDE, OverUnix, Switched
from ..workloads.stacks import Client, Stack

_stack_numbers = itertools.count()


class Sample(NamedTuple):
    """The requests per second of one run, and the switches' processor time for each."""

    rate: float
    microseconds: float


Case = Callable[[Lab, str], Sample]
NetworkFactory = Callable[[Lab, ExitStack], Switched]


class WithoutEpollTrap(Switched):
    """No program gets `--trap-epoll`, which nginx would get by itself under a switch without the epoll reader."""

    _further_options = ("--trap-epoll=never",)


class OverUnixWithoutEpollTrap(WithoutEpollTrap, OverUnix):
    """All programs also connect by Unix pairs."""


def _of_user(network: type[Switched]) -> NetworkFactory:
    return partial(network, user=ORDINARY_ID)


def _on_network(create: NetworkFactory, start: Callable[[Stack], Client], lab: Lab, without: str) -> Sample:
    """Start a workload on a new network, and measure its second run."""
    with ExitStack() as cleanup:
        with lab.using(Variant(Lab.APPSWITCH, without=without)):
            network = create(lab, cleanup)
        client = start(Stack(network, f"fast-{next(_stack_numbers)}", cleanup))
        client()  # starts the workers, and fills the caches
        before = [switch.times() for switch in network.switches]
        load = client()
        seconds = sum(switch.time_since(times).seconds for switch, times in zip(network.switches, before, strict=True))
    return Sample(load.rate, 1e6 * seconds / load.requests)


def _case(create: NetworkFactory, start: Callable[[Stack], Client]) -> Case:
    return partial(_on_network, create, start)


def _new_connections(stack: Stack, flags: str = "") -> Client:
    need("wrk")
    address = busy.start_nginx(stack, APP, web.PORT, workers=web.WORKERS, flags=flags)
    argv = web.wrk(stack.lab, address, keep_alive=False)
    return lambda: web.parse_load(stack.run(argv))


def _proxy(server: str, idle_count: int, stack: Stack) -> Client:
    return busy.start_proxy(stack, busy.start_nginx(stack, server, web.PORT), web.PORT + 1, idle_count)


def _crowded_go(server: str, stack: Stack) -> Client:
    _, with_idle_descriptors = busy.go_clients(server, stack)
    return with_idle_descriptors


def _new_event_loops(stack: Stack) -> Client:
    program = stacks.program_file(stack.lab, "get_in_new_loops.py")
    address = busy.start_nginx(stack, APP, web.PORT)
    return stacks.timed(stack, stacks.PYTHON, "-I", program, address, str(FEWER_IDLE))


def _stream(stack: Stack) -> Client:
    [download] = datagrams.streams(stack, STREAM, "download")
    return download


def _lookups(stack: Stack) -> Client:
    return stacks.timed(stack, *stack.lab.lookup, OUTSIDE)


def _with_failover(client: str, lab: Lab, without: str) -> Sample:
    """Measure the second run of a client whose service has two instances on another host."""
    cell = failover_report.cell_of(client, 2)
    try:
        with ExitStack() as cleanup:
            pair = failover.Pair(lab, cleanup, Variant(failover_report.APPSWITCH, without=without))
            pair.measure(cell)
            return Sample(*pair.measure(cell))
    except AssertionError as error:
        raise Unavailable(f"the hosts failed: {brief(str(error))}") from None


#: The workloads, by the names of the rows in report/fast_paths.py.
CASES: dict[str, Case] = {
    "core": _case(Switched, _new_connections),
    "cached-checks": _case(Switched, partial(_new_connections, flags="deferred")),
    "core-placeholder": partial(_with_failover, failover_report.NODE),
    "direct-failover": partial(_with_failover, failover_report.NGINX),
    "kernel-direct": _case(WithKernelServer, _new_connections),
    "epoll-reader": _case(WithoutEpollTrap, partial(_proxy, OUTSIDE, IDLE_COUNT)),
    "epoll-records": _case(_of_user(Switched), partial(_proxy, OUTSIDE, IDLE_COUNT)),
    "epoll-probe": _case(_of_user(Switched), partial(_crowded_go, OUTSIDE)),
    "skip-large-epoll": _case(_of_user(OverUnixWithoutEpollTrap), partial(_proxy, APP, FEWER_IDLE)),
    "skip-large-process": _case(_of_user(OverUnix), partial(_crowded_go, APP)),
    "skip-scan": _case(_of_user(OverUnix), _new_event_loops),
    "udp-offload": _case(Switched, partial(datagrams.round_trips, server=APP)),
    "udp-batches": _case(Clustered, _stream),
    "udp-core": _case(Clustered, _stream),
    "libcrypto": _case(Clustered, _stream),
    "dns-repeats": _case(_of_user(Switched), _lookups),
}
