"""Settles `--trap-epoll` for a new program."""

from dataclasses import replace

from appswitch.linux import features
from appswitch.linux.process.program_processes import status_numbers
from appswitch.model.options.epoll_trap import is_tested
from appswitch.switch.program_request import ProgramRequest
from appswitch.trap.options import ALWAYS, AUTO, NEVER, SECCOMP, ProgramOptions


def apply(request: ProgramRequest, pid: int, *, has_reader: bool, is_container: bool) -> ProgramRequest:
    """Return the request with `never` in place of `auto`, unless the trap is worthwhile and the program can be traced.

    A container has its filter before it is registered.
    """
    options = request.options
    if options.trap_epoll != AUTO:
        return request
    is_chosen = (
        is_tested(request.argv)
        and not has_reader
        and not is_container
        and not options.io_uring
        and not features.left_out(features.EPOLL_RECORDS)
        and options.generator == SECCOMP
        and options.allows_signal_tracer
        and status_numbers(pid, b"TracerPid:") == [0]
    )
    return request if is_chosen else replace(request, options=replace(options, trap_epoll=NEVER))


def warnings(options: ProgramOptions, *, has_reader: bool) -> list[str]:
    """Return a warning if the program has asked for the trap in vain."""
    if options.trap_epoll == ALWAYS and has_reader:
        return ["--trap-epoll only slows the program down, because this switch has the epoll reader: leave it out"]
    return []
