from collections.abc import Callable
from types import ModuleType
from typing import NoReturn

from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.inbound.arrivals import Arrivals
from appswitch.trap.program import TrappedProgram
from appswitch.trap.sockets import Listener
from appswitch.trap.worker import Worker

SOURCES: int

def verify() -> None:
    """Raise ImportError unless the worker's classes match names.h. Call this before the other functions."""

def attach(worker: Worker, support: ModuleType, /) -> None:
    """Bind the core to this worker for the lifetime of the process. `support` is trap.core_support."""

def run(
    programs: dict[int, TrappedProgram],
    declined: Callable[[TrappedProgram, Call], None],
    ended: Callable[[TrappedProgram], None],
    /,
) -> NoReturn:
    """Run the event loop. `programs` maps the descriptor of each seccomp listener to its program."""

def answer(program: TrappedProgram, call: Call, /) -> bool:
    """Answer or park one call, as the loop does. Returns False if the core declines it."""

def arrive(arrivals: Arrivals, worker: Worker, listener: Listener, /) -> None:
    """Accept one connection at a real port, in place of `Arrivals.take`."""

def verify_relay(support: ModuleType, /) -> None:
    """Raise ImportError unless the relay's classes match names.h. `support` is relay.other_hosts.core_forwarder."""

def send_datagrams(forwarder: object, queue: object, budget: int, /) -> int:
    """Forward a program's datagrams to other hosts. Return 0, or the budget with which Python must continue."""

def poll_relay(forwarder: object, epoll: int, timeout: float | None, max_events: int, /) -> list[tuple[int, int]]:
    """Forward datagrams between hosts until there are other events, and return those, in place of `EventLoop.poll`."""

def receive_datagrams(forwarder: object, events: int, /) -> int:
    """Handle the waiting packets of other hosts, in place of `PeerRelays.on_readable`. Return the number of reads."""
