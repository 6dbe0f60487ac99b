"""Makes threads repeat the trapped calls that a dead worker has received, and can never answer.

The kernel delivers a call only once. But a thread that is stopped by ptrace leaves its call, and makes it again when
the tracer detaches. The program notices nothing. This serves only programs whose filters lack WAIT_KILLABLE_RECV, such
as those that the previous release has started. The calls of all others are in `trap.generators.call_records`.
"""

import time
from collections.abc import Iterable

from appswitch.linux.arch import NUMBERS
from appswitch.linux.process import procfs
from appswitch.linux.syscalls import ptrace
from appswitch.trap.calls import BY_NUMBER
from appswitch.trap.events import Events

#: Seconds to wait for interrupted threads to stop.
_STOP_TIMEOUT = 0.05
#: Seconds between later attempts to detach from the rest.
_DETACH_RETRY_INTERVAL = 0.2
#: Seconds between checks of a thread that waits for a processor.
_RUNNABLE_RETRY_INTERVAL = 0.05
#: Nanoseconds of running after which a thread cannot be in an unanswered call any more.
_LEFT_CALL_AFTER = 10_000_000
_TRAPPED = {*BY_NUMBER, NUMBERS["socket"]}


def restart(events: Events, tids: Iterable[int]) -> None:
    """Restart the calls of these threads. Those that are not in a trapped call are skipped."""
    remaining = [tid for tid in tids if procfs.system_call(tid) in _TRAPPED and ptrace.interrupt(tid)]
    deadline = time.monotonic() + _STOP_TIMEOUT
    while (remaining := [tid for tid in remaining if not ptrace.release(tid)]) and time.monotonic() < deadline:
        time.sleep(0.001)
    _detach(events, remaining)


def restart_when_blocked(events: Events, tids: Iterable[int]) -> None:
    """Like `restart`, but wait for the threads that are runnable, because the kernel does not show their calls.

    A worker that dies while it installs a descriptor has woken the thread, which blocks again once it gets a processor.
    """
    _restart_blocked(events, {tid: _run_time(tid) + _LEFT_CALL_AFTER for tid in tids})


def _restart_blocked(events: Events, limits: dict[int, int]) -> None:
    """Restart the threads that are blocked, and check the others again until their run times reach these limits."""
    runnable = {tid for tid in limits if procfs.is_runnable(tid)}
    restart(events, limits.keys() - runnable)
    if waiting := {tid: limits[tid] for tid in runnable if _run_time(tid) < limits[tid]}:
        events.call_later(_RUNNABLE_RETRY_INTERVAL, lambda: _restart_blocked(events, waiting))


def _run_time(tid: int) -> int:
    times = procfs.run_times(tid)
    return 0 if times is None else times.running


def _detach(events: Events, remaining: list[int]) -> None:
    """Keep trying to detach from threads that are blocked in the kernel, on memory that their program controls."""
    remaining = [tid for tid in remaining if not ptrace.release(tid)]
    if remaining:
        events.call_later(_DETACH_RETRY_INTERVAL, lambda: _detach(events, remaining))
