"""The share of processor time that a process gets beside others (sched(7))."""

from __future__ import annotations

import os
import struct
from contextlib import suppress

from appswitch.linux.arch import MACHINE
from appswitch.linux.libc import syscall

#: Some ten times the share of others: enough for one process that many wait for, and theirs is not taken away.
_NICE = -10
#: Nanoseconds that it may run at a time. With the usual millisecond or so it is interrupted in the midst of a call
#: when others never sleep, and waits for all of them again. A user's own wish; before Linux 6.12 it is not heard.
_AT_A_TIME = 10_000_000
_SCHED_SETATTR = {"x86_64": 314, "aarch64": 274}
#: struct sched_attr: size, policy, flags, nice, priority, runtime, deadline, period.
_ATTRIBUTES = struct.Struct("=IIQiIQQQ")


def favour_own() -> None:
    """Give this process a larger share, as far as its user may: one of its own at least, where sessions share."""
    with suppress(OSError):
        os.setsid()
    with suppress(OSError):
        os.setpriority(os.PRIO_PROCESS, 0, _NICE)
    with suppress(OSError), open("/proc/self/autogroup", "w") as file:
        file.write(str(_NICE))
    if MACHINE in _SCHED_SETATTR and os.sched_getscheduler(0) == os.SCHED_OTHER:
        nice = os.getpriority(os.PRIO_PROCESS, 0)
        wanted = _ATTRIBUTES.pack(_ATTRIBUTES.size, os.SCHED_OTHER, 0, nice, 0, _AT_A_TIME, 0, 0)
        with suppress(OSError):
            syscall(_SCHED_SETATTR[MACHINE], 0, wanted, 0)


def be_ordinary() -> None:
    """A share like anybody's, for a process that was forked from a favoured one."""
    with suppress(OSError):
        os.setsid()
        os.setpriority(os.PRIO_PROCESS, 0, max(0, os.getpriority(os.PRIO_PROCESS, 0)))
