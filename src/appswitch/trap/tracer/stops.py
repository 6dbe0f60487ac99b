"""Reads the stops and exits of traced threads with waitid(2)."""

import errno
import os
import signal
from collections import deque
from collections.abc import Callable

from appswitch.linux.syscalls import ptrace

_PEEK = os.WEXITED | os.WSTOPPED | os.WNOWAIT | ptrace.WALL


class Stops:
    """Returns stops as (thread, code). A code is `ptrace event << 8 | signal`, or 0 if the thread has exited.

    `on_gone` is called for a thread that has exited or called exec, before it is reaped and its id can be reused.
    With `keep_signals`, the stop for a signal is not consumed, so the thread gets its signal even if this process dies.
    The caller must then resume that thread before it asks for the next stop. `next_of` consumes those of other threads.
    """

    def __init__(self, on_gone: Callable[[int], None], *, keep_signals: bool = False) -> None:
        self._on_gone = on_gone
        self._keep_signals = keep_signals
        #: Stops of other threads that were reported during `next_of`.
        self._deferred: deque[tuple[int, int]] = deque()

    def next(self) -> tuple[int, int] | None:
        """Return a stopped thread and its stop code, or None. Raises ChildProcessError if no thread is left."""
        if self._deferred:
            return self._deferred.popleft()
        while (event := self._take(os.WNOHANG)) is not None:
            _, code = event
            if code:
                return event
        return None

    def next_of(self, tid: int, *, will_resume: bool) -> int:
        """Wait for this thread to stop, and return the code. Raises ProcessLookupError if it is gone.

        If the caller `will_resume` it before the next wait, the report need not be consumed, which saves a system call.
        """
        for deferred in self._deferred:
            if deferred[0] == tid:
                self._deferred.remove(deferred)
                return deferred[1]
        # Wait for any thread, because the exit of a process's main thread is reported only after the others'.
        while (event := self._take(0, tid, will_resume=will_resume)) is not None:
            other, code = event
            replaced = code >> 8 == ptrace.EVENT_EXEC
            if code and (other != tid or replaced):
                self._deferred.append(event)
            if other == tid:
                if not code or replaced:
                    break
                return code
        raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH))

    def _take(self, flags: int, awaited: int = 0, *, will_resume: bool = False) -> tuple[int, int] | None:
        """Return the next stop or exit. If a thread is `awaited`, only its own stop may be left unconsumed.

        Another thread's would be reported again and again, and hide all later ones.
        """
        while (info := os.waitid(os.P_ALL, 0, _PEEK | flags)) is not None:
            tid = info.si_pid
            if info.si_code != os.CLD_TRAPPED:
                self._forget(tid)
                os.waitid(os.P_PID, tid, os.WEXITED | ptrace.WALL)
                return tid, 0
            if tid == awaited and will_resume and info.si_status == ptrace.SYSCALL_STOP:
                return tid, info.si_status
            if self._keep_signals and awaited in (0, tid) and info.si_status < signal.NSIG:
                return tid, info.si_status
            try:
                stop = os.waitid(os.P_PID, tid, os.WSTOPPED | os.WNOHANG | ptrace.WALL)
            except ChildProcessError:  # it was killed meanwhile
                continue
            if stop is not None:
                if stop.si_status >> 8 == ptrace.EVENT_EXEC:
                    self._forget(tid)
                return tid, stop.si_status
        return None

    def _forget(self, tid: int) -> None:
        self._on_gone(tid)
        self._deferred = deque(event for event in self._deferred if event[0] != tid)
