"""Watches what an overload does to the switches and to another program."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

from support.program import Program

from ..harness.procs import Unavailable
from ..harness.switch import pss_kib
from .networks import Network, Switched
from .situations import redis, udp_server

_SAMPLE_SECONDS = 0.5


def start_bystander(network: Network) -> Program:
    """Start a client that uses servers of its own, until its standard input is closed."""
    network.serve(network.far, "quiet-redis", 6379, redis)
    network.serve(network.far, "quiet-echo", 7, udp_server("echo"))
    bystander = network.client("bystander", "bystander", "quiet-redis", "quiet-echo")
    bystander.wait_output("^ready")
    return bystander


@contextmanager
def sampling_memory(network: Network, record: Callable[[float], None]) -> Iterator[None]:
    """Record the MiB of the largest switch periodically, and at the end. A bridge has no samples."""
    if not isinstance(network, Switched):
        yield
        return
    ended = threading.Event()

    def sample() -> None:
        record(max(sum(map(_size_kib, host.processes())) for host in network.hosts) / 1024)

    def keep_sampling() -> None:
        while not ended.wait(_SAMPLE_SECONDS):
            sample()

    sample()
    with ThreadPoolExecutor(1) as pool:
        sampler = pool.submit(keep_sampling)
        try:
            yield
        finally:
            ended.set()
    sampler.result()
    sample()


def _size_kib(pid: int) -> int:
    """Return a process's PSS, or 0 if it has just ended, as an idle worker does."""
    with suppress(Unavailable):
        return pss_kib([pid])
    return 0
