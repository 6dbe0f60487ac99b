"""Finds out whether a process's handlers for the signals of children and timers have SA_RESTART.

The kernel tells that only to the process itself. So the signal tracer attaches to one thread, and at the start of that
thread's next system call, makes it ask with sigaction() first. That takes a fraction of a millisecond, and is the only
moment at which the thread depends on the tracer.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Iterator
from contextlib import suppress

from appswitch.linux.arch import NR
from appswitch.linux.process import procfs, procmem
from appswitch.linux.process.program_processes import status_numbers
from appswitch.model.serving.signal_handlers import RECURRING_SIGNALS
from appswitch.trap.tracer import blocking_calls, injection
from appswitch.trap.tracer.held_call import HeldCall
from appswitch.trap.tracer.stops import Stops

#: The kernel's struct sigaction: the handler, its flags, the restorer and a mask.
_ACTION = struct.Struct("=QQ16x")
_MASK_SIZE = 8
_SIG_IGN = 1
_SA_RESTART = 0x10000000
#: How many threads are considered for an interruption.
_MAX_THREADS = 16


def can_ask(pid: int, filters: int) -> bool:
    """Return whether a process has no more seccomp filters than this. One of its own may kill it for sigaction()."""
    return max(status_numbers(pid, b"Seccomp_filters:"), default=math.inf) <= filters


def interruptible_thread(pid: int) -> int | None:
    """Return a thread that would not notice an interruption, because its call has no timeout that would start again."""
    for tid in procfs.threads(pid)[:_MAX_THREADS]:
        blocked = procfs.blocked_syscall(tid)
        if blocked is None or not blocking_calls.is_timed_wait(blocked.call, blocked.arguments):
            return tid
    return None


def ask(tid: int, stops: Stops, filters: int) -> dict[int, bool] | None:
    """Return for each handled recurring signal whether it restarts calls, or None if the thread cannot be asked.

    The thread must have stopped at the entry of a system call, and is there again afterwards. Raises
    ProcessLookupError.
    """
    if not can_ask(tid, filters):
        return None
    call = HeldCall(tid, stops, entering=True)
    try:
        with suppress(OSError):
            return dict(_handlers(call))
        return None
    finally:
        call.return_to_entry()


def _handlers(call: HeldCall) -> Iterator[tuple[int, bool]]:
    with injection.scratch(call) as address:
        for number in RECURRING_SIGNALS:
            call.execute(NR.rt_sigaction, number, 0, address, _MASK_SIZE)
            handler, flags = _ACTION.unpack(procmem.read(call.tid, address, _ACTION.size))
            if handler > _SIG_IGN:
                yield number, bool(flags & _SA_RESTART)
