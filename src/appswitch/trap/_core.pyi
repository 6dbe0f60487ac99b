from collections.abc import Callable
from types import ModuleType
from typing import NoReturn

from appswitch.linux.seccomp import Call
from appswitch.trap.inbound.arrivals import Arrivals
from appswitch.trap.program import TrappedProgram
from appswitch.trap.sockets import Listener
from appswitch.trap.worker import Worker

SOURCES: int

def attach(worker: Worker, support: ModuleType, /) -> None:
    """Work on this worker for the life of the process; `support` is trap.core_support."""

def run(
    programs: dict[int, TrappedProgram],
    declined: Callable[[TrappedProgram, Call], None],
    ended: Callable[[TrappedProgram], None],
    /,
) -> NoReturn:
    """The worker's loop. `programs`: by their seccomp listeners."""

def answer(program: TrappedProgram, call: Call, /) -> bool:
    """Answer one call or park it, as the loop does. False: it is declined."""

def arrive(arrivals: Arrivals, worker: Worker, listener: Listener, /) -> None:
    """In place of Arrivals.take."""
