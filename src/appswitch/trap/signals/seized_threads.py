"""Keeps signals from a thread in a trapped call until the program's signal tracer has taken the thread over.

A tracer takes milliseconds to start, and a parked call would fail at any signal meanwhile. So the worker *seizes* the
thread: it stops it with ptrace, which keeps its signals pending. A thread can have only one tracer, so its signals are
blocked for the moment in which it changes hands. It then repeats its call, and waits there until the tracer unblocks
them.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial

from appswitch.linux.events.timers import Timers
from appswitch.linux.syscalls import ptrace
from appswitch.linux.syscalls.seccomp import ERESTARTNOINTR, Call
from appswitch.trap.generators import Generator

_ALL_SIGNALS = (1 << 64) - 1
#: Seconds until a thread that has not stopped yet is tried again. The interval doubles up to the maximum.
_FIRST_INTERVAL, _MAX_INTERVAL = 0.0002, 0.1


def seize(timers: Timers, generator: Generator, call: Call) -> bool:
    """Stop a thread, and return whether it was still in its call. `pass_on` or `release` must then follow."""
    if not ptrace.seize(tid := call.tid):
        return False
    is_in_call = generator.valid(call)  # from now on, no handler can run
    with suppress(ProcessLookupError):
        ptrace.request(ptrace.INTERRUPT, tid)
        generator.interrupt(call, ERESTARTNOINTR)  # the request alone does not end a call that was received
    if not is_in_call:
        release(timers, tid)
    return is_in_call


def release(timers: Timers, tid: int) -> None:
    """Let a seized thread repeat its call without a tracer."""
    _detach(timers, tid, lambda: None)


def pass_on(timers: Timers, tid: int, on_blocked: Callable[[int], None]) -> None:
    """Block a seized thread's signals and detach. Unless it has exited, `on_blocked` then gets its own mask."""
    masks = []

    def block() -> None:
        masks.append(ptrace.signal_mask(tid))
        ptrace.set_signal_mask(tid, _ALL_SIGNALS)

    def on_detached() -> None:
        for mask in masks:
            on_blocked(mask)

    _detach(timers, tid, block, on_detached)


def take_back(timers: Timers, tid: int, mask: int) -> None:
    """Restore the signal mask of a thread that the tracer has not taken after `pass_on`."""
    if ptrace.interrupt(tid):
        _detach(timers, tid, partial(ptrace.set_signal_mask, tid, mask))


def _detach(
    timers: Timers,
    tid: int,
    while_stopped: Callable[[], None],
    afterwards: Callable[[], None] = lambda: None,
    interval: float = _FIRST_INTERVAL,
) -> None:
    if ptrace.release(tid, while_stopped):
        afterwards()
    else:
        longer = min(2 * interval, _MAX_INTERVAL)
        timers.call_later(interval, partial(_detach, timers, tid, while_stopped, afterwards, longer))
