"""Finds out whether a process's handlers for the signals of children and timers have SA_RESTART.

The kernel tells that only to the process itself. So the signal tracer attaches to one thread, and at the start of that
thread's next system call, makes it ask with sigaction() first. That takes a fraction of a millisecond, and is the only
moment at which the thread depends on the tracer.
"""

import math
import struct
from typing import NamedTuple

from appswitch.linux.arch import NR
from appswitch.linux.process import procmem
from appswitch.linux.process.program_processes import status_numbers
from appswitch.model.serving.signal_handlers import RECURRING_SIGNALS
from appswitch.trap.tracer import injection
from appswitch.trap.tracer.stopped_call import StoppedCall

#: The kernel's struct sigaction: the handler, its flags, the restorer and a mask.
_ACTION = struct.Struct("=QQ16x")
_MASK_SIZE = 8
_SIG_IGN = 1
_SA_RESTART = 0x10000000


class HandlerMasks(NamedTuple):
    """The mask of the recurring signals that a process handles, and of those whose handlers have SA_RESTART."""

    handled: int
    restarting: int


def can_ask(pid: int, filters: int) -> bool:
    """Return whether a process has no more seccomp filters than this. One of its own may kill it for sigaction()."""
    return max(status_numbers(pid, b"Seccomp_filters:"), default=math.inf) <= filters


def ask(call: StoppedCall, filters: int) -> HandlerMasks | None:
    """Return the handlers of a thread that has stopped at the entry of `call`, or None if it cannot be asked.

    The caller must then return the thread to that call.
    """
    if not can_ask(call.tid, filters):
        return None
    handled = restarting = 0
    try:
        with injection.scratch(call) as address:
            for number in RECURRING_SIGNALS:
                call.execute(NR.rt_sigaction, number, 0, address, _MASK_SIZE)
                handler, flags = _ACTION.unpack(procmem.read(call.tid, address, _ACTION.size))
                if handler > _SIG_IGN:
                    handled |= 1 << number - 1
                    restarting |= bool(flags & _SA_RESTART) << number - 1
    except OSError:
        return None
    return HandlerMasks(handled, restarting)
