"""Makes this process resume by itself after SIGSTOP, with a kernel timer that sends SIGCONT (timer_create(2))."""

import ctypes
import signal
import struct
import time

from appswitch.linux import libc
from appswitch.linux.arch import NR
from appswitch.linux.events.timers import Timers

#: The longest stop, in seconds.
MAX_STOP = 3
_POSTPONE_INTERVAL = 2.0
_SIGEVENT = struct.pack("=qii48x", 0, signal.SIGCONT, 0)  # no value, the signal, SIGEV_SIGNAL
_ITIMERSPEC = struct.pack("=4q", 0, 0, MAX_STOP, 0)


def start(timers: Timers) -> None:
    """Start the timer. The event loop keeps postponing it, so it expires only during a stop. Raises OSError."""
    timer = ctypes.c_int()
    libc.syscall(NR.timer_create, time.CLOCK_MONOTONIC, _SIGEVENT, ctypes.addressof(timer))

    def postpone() -> None:
        libc.syscall(NR.timer_settime, timer.value, 0, _ITIMERSPEC, 0)
        timers.call_later(_POSTPONE_INTERVAL, postpone)

    postpone()
