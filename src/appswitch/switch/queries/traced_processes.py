"""Lists the processes that the switch's tracers trace, for `appswitch inspect`.

It reads /proc and does not ask the tracers.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress

from appswitch.linux.process import procfs, program_processes
from appswitch.linux.process.program_processes import ProcessInfo
from appswitch.model.serving import signal_handlers
from appswitch.switch.queries.rows import TracedProcessRow
from appswitch.switch.registry import SIGNAL_TRACER, ProgramEntry
from appswitch.trap.options import PTRACE
from appswitch.trap.tracer import PROCESS_NAME


def of(entries: Sequence[ProgramEntry]) -> list[list[TracedProcessRow]]:
    """Return the traced processes of each program, by rising pid."""
    have_tracers = [entry.options.generator == PTRACE or SIGNAL_TRACER in entry.fds for entry in entries]
    processes = sorted(program_processes.scan()) if any(have_tracers) else []
    return [list(_rows(entry, processes)) if has else [] for entry, has in zip(entries, have_tracers, strict=True)]


def _rows(entry: ProgramEntry, processes: list[ProcessInfo]) -> Iterator[TracedProcessRow]:
    with suppress(OSError):  # the program's namespace is gone
        processes = program_processes.select(processes, [entry.namespace])
    for process in processes:
        tracers = {procfs.tracer_of(tid) for tid in procfs.threads(process.pid)} - {0}
        if any(procfs.command(tracer)[:1] == [f"{PROCESS_NAME} {entry.pid}"] for tracer in tracers):
            with suppress(OSError):  # it has exited
                yield {"pid": process.pid, "name": procfs.process_name(process.pid), "reason": _reason(entry, process)}


def _reason(entry: ProgramEntry, process: ProcessInfo) -> str:
    """Return why a process is traced. Raises OSError if it has exited."""
    if entry.options.generator == PTRACE:
        return "the program uses the ptrace generator"
    if entry.options.traps_epoll:
        return "the program has --trap-epoll"
    if entry.options.restarts_all_calls:
        return "the program has --restart-calls always"
    if entry.interrupted_call is not None:
        return f"a signal interrupted {entry.interrupted_call} in the program"
    filters = max(program_processes.status_numbers(process.thread, b"Seccomp_filters:"), default=0)
    handled = procfs.dispositions(process.thread).handled
    return signal_handlers.reason_for_tracing(handled, has_own_filter=filters > entry.seccomp_filters)
