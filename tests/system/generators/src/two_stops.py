"""Waits for one traced process while another has stopped for a signal, and prints the two stop codes."""

import os
import resource
import signal

from appswitch.linux.syscalls import ptrace
from appswitch.trap.tracer.stops import Stops


def start_stopped():
    """Return a traced child that has stopped for SIGUSR1."""
    if not (pid := os.fork()):
        signal.pause()
    ptrace.request(ptrace.SEIZE, pid, 0, ptrace.O_EXITKILL)
    os.kill(pid, signal.SIGUSR1)
    os.waitid(os.P_PID, pid, os.WSTOPPED | os.WNOWAIT)
    return pid


resource.setrlimit(resource.RLIMIT_CPU, (5, 5))  # this ends an endless loop
first, second = start_stopped(), start_stopped()
stops = Stops(lambda _: None, keep_signals=True)
other = os.waitid(os.P_ALL, 0, os.WSTOPPED | os.WNOWAIT).si_pid  # the one that the kernel reports first
awaited = first if other == second else second
print(stops.next_of(awaited, will_resume=True), stops.next() == (other, signal.SIGUSR1))
