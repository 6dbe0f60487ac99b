"""Finds the threads of a running program for its signal tracer, and attaches to them.

The tracer attaches with the switch's privileges, so that set-user-ID files keep working and Yama lets it attach
wherever a worker may read. The kernel then checks no ownership for root's switch, so `Scope` does.
"""

import errno
import os
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux.isolation import program_cgroup
from appswitch.linux.process import pidfd, procfs, program_processes
from appswitch.linux.process.program_processes import status_numbers
from appswitch.linux.syscalls import ptrace

# Without EXITKILL, the kernel resumes all threads when the tracer dies.
_SINGLE_THREAD_OPTIONS = ptrace.O_TRACESYSGOOD | ptrace.O_TRACEEXEC
_OPTIONS = _SINGLE_THREAD_OPTIONS | ptrace.O_TRACEFORK | ptrace.O_TRACEVFORK | ptrace.O_TRACECLONE
_SECCOMP_MODE_FILTER = 2
#: How often threads and processes are listed, because those that are not traced yet may start others.
_MAX_ROUNDS = 8


class Scope(NamedTuple):
    """The processes that a tracer may attach to: those of the user `uid` in a network namespace, and their children.

    A `uid` of 0 stands for all users. `has_process` excludes the other programs of a container's namespace.
    """

    namespace: int
    uid: int
    has_process: Callable[[int], bool]

    def allows(self, tid: int) -> bool:
        real_and_saved = status_numbers(tid, b"Uid:")[::2]
        if self.uid not in (0, *real_and_saved):
            return False
        return any(program_cgroup.namespace_of(pid) == self.namespace for pid in program_processes.lineage(tid))

    def processes(self) -> list[int]:
        """Return a live thread of each of the program's processes."""
        found = program_processes.select(program_processes.scan(), [self.namespace])
        return [process.thread for process in found if self.has_process(process.pid) and _is_confined(process.thread)]


class Tracees:
    """The threads that this process traces. With `is_selective`, they are not meant to be the whole program."""

    def __init__(self, scope: Scope, *, is_selective: bool = False) -> None:
        self._scope = scope
        self.is_selective = is_selective
        self.threads: set[int] = set()

    def attach_process(self, tid: int) -> None:
        """Attach to a thread and the others of its process, without stopping them. Raises OSError."""
        pid = pidfd.thread_group(tid)
        self._check_scope(tid)
        self._attach(tid)
        tried = {tid}
        for _ in range(_MAX_ROUNDS):
            if not (new := set(procfs.threads(pid)) - tried):
                break
            tried |= new
            for thread in new:
                with suppress(OSError):  # it has exited, or is already traced
                    self._attach(thread)

    def attach_thread(self, tid: int) -> None:
        """Attach to one thread, and not to those that it starts, so that it is easy to detach again. Raises OSError."""
        self._check_scope(tid)
        ptrace.request(ptrace.SEIZE, tid, 0, _SINGLE_THREAD_OPTIONS)
        self.threads.add(tid)

    def extend_to_process(self, tid: int) -> None:
        """Turn `attach_thread` into `attach_process`, while that thread is stopped. Raises OSError."""
        ptrace.request(ptrace.SETOPTIONS, tid, 0, _OPTIONS)
        self.attach_process(tid)

    def attach_program(self) -> None:
        """Attach to all of the program's processes that have no debugger."""
        for _ in range(_MAX_ROUNDS):
            count = len(self.threads)
            for tid in self._scope.processes():
                with suppress(OSError):
                    self.attach_process(tid)
            if len(self.threads) == count:
                break

    def untraced_processes(self) -> list[int]:
        """Return a live thread of each of the program's processes that this process does not trace."""
        return [tid for tid in self._scope.processes() if tid not in self.threads]

    def on_stop(self, tid: int, event: int) -> int | None:
        """Update the threads for a stop with this PTRACE_EVENT_*, or 0. Raises ProcessLookupError.

        Return the thread or process that the stopped one has just started, if any.
        """
        self.threads.add(tid)
        if event == ptrace.EVENT_EXEC:
            self.threads -= {ptrace.event_message(tid)} - {tid}  # the thread's id before it became the main thread
        elif event in ptrace.NEW_THREAD_EVENTS and ptrace.is_tracee(child := ptrace.event_message(tid)):
            self.threads.add(child)  # a debugger may ask for it before its own first stop
            return child
        return None

    def known_as(self, number: int, viewer: int) -> set[int]:
        """Return the threads that have this id at the depth of the pid namespace of the thread `viewer`."""
        depth = len(status_numbers(viewer, b"NSpid:"))
        if depth <= 1:
            return self.threads & {number}
        return {tid for tid in self.threads if status_numbers(tid, b"NSpid:")[depth - 1 : depth] == [number]}

    def _check_scope(self, tid: int) -> None:
        if not self._scope.allows(tid):
            raise PermissionError(errno.EPERM, "the process is not part of the program")

    def _attach(self, tid: int) -> None:
        if tid not in self.threads:
            ptrace.request(ptrace.SEIZE, tid, 0, _OPTIONS)
            self.threads.add(tid)


def _is_confined(tid: int) -> bool:
    """Return False for a process that has only entered the network namespace, as nsenter and the switch do."""
    with suppress(OSError):
        has_own_mounts = not os.path.samefile(f"/proc/{tid}/ns/mnt", "/proc/self/ns/mnt")
        return has_own_mounts and status_numbers(tid, b"Seccomp:") == [_SECCOMP_MODE_FILTER]
    return False
