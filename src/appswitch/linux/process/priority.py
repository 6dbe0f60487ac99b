"""Raises or resets the scheduling priority of a switch process (sched(7))."""

import os
import struct
from contextlib import suppress

from appswitch.linux.arch import MACHINE, NR
from appswitch.linux.libc import syscall

#: About ten times the normal CPU share: enough for a process that many others wait for, without starving them.
_NICE = -10
#: The time slice. With the default of about a millisecond, busy processes preempt us in the middle of a call, and we
#: wait for all of them again. Setting it needs no privilege; kernels before 6.12 ignore it.
_TIME_SLICE_NS = 10_000_000
_SCHED_SETATTR = {"x86_64": 314, "aarch64": 274}
#: struct sched_attr: size, policy, flags, nice, priority, runtime, deadline, period.
_SCHED_ATTR = struct.Struct("=IIQiIQQQ")


def raise_priority() -> None:
    """Give this process a larger CPU share, as far as permitted. A new session at least gives it its own autogroup."""
    with suppress(OSError):
        os.setsid()
    with suppress(OSError):
        os.setpriority(os.PRIO_PROCESS, 0, _NICE)
    with suppress(OSError), open("/proc/self/autogroup", "w") as file:
        file.write(str(_NICE))
    if MACHINE in _SCHED_SETATTR and _has_normal_policy():
        nice = os.getpriority(os.PRIO_PROCESS, 0)
        attributes = _SCHED_ATTR.pack(_SCHED_ATTR.size, os.SCHED_OTHER, 0, nice, 0, _TIME_SLICE_NS, 0, 0)
        with suppress(OSError):
            syscall(_SCHED_SETATTR[MACHINE], 0, attributes, 0)


def _has_normal_policy() -> bool:
    """Ask the kernel for the scheduling policy, because musl's sched_getscheduler() always fails."""
    return syscall(NR.sched_getscheduler, 0) == os.SCHED_OTHER


def reset_priority() -> None:
    """Restore the normal CPU share in a process that was forked from one with a raised priority."""
    with suppress(OSError):
        os.setsid()
        os.setpriority(os.PRIO_PROCESS, 0, max(0, os.getpriority(os.PRIO_PROCESS, 0)))
