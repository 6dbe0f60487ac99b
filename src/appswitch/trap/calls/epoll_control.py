"""Handles epoll_ctl(), which only `--trap-epoll` traps. The kernel executes it, so its result is the native one."""

from contextlib import suppress

from appswitch.linux.process import epoll
from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.program import TrappedProgram, as_int
from appswitch.trap.worker import Worker


def epoll_ctl(worker: Worker, program: TrappedProgram, call: Call) -> None:
    """Record the call, and let it continue."""
    records = program.epolls.records
    if records.is_enabled:
        try:
            records.on_control(call.tid, as_int(call.a0), as_int(call.a2), _added(program, call))
        except OSError:  # the socket is unknown, so any may have changed
            records.forget()
    program.proceed(call)


def _added(program: TrappedProgram, call: Call) -> tuple[int, int] | None:
    """Return the events and the data of an EPOLL_CTL_ADD, or None for another operation or a bad address."""
    if as_int(call.a1) == epoll.CTL_ADD:
        with suppress(OSError):
            events, data = epoll.EVENT.unpack(program.read(call, call.a3, epoll.EVENT.size))
            return events, data
    return None
