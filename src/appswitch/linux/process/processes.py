"""Forks, names, reaps and kills long-running processes, such as those of a switch."""

import gc
import logging
import os
import signal
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux import libc
from appswitch.linux.host import allocator
from appswitch.linux.process import procfs, vitals
from appswitch.util.installation import pinning

log = logging.getLogger("appswitch.supervisor")

_PR_SET_PDEATHSIG, _PR_SET_NAME = 1, 15


def set_process_name(name: str) -> None:
    """Set the name that `ps -o comm` shows for this process. It is truncated to 15 bytes."""
    libc.call("prctl", _PR_SET_NAME, name.encode()[:15] + b"\0", 0, 0, 0)


class Exit(NamedTuple):
    """An exit status. `code` is negative for a signal, as in `subprocess`, and None if it was not our child."""

    code: int | None

    def __str__(self) -> str:
        if self.code is None:
            return "ended"
        if self.code >= 0:
            return f"exited with code {self.code}"
        return f"was killed by signal {-self.code} ({signal.strsignal(-self.code)})"


def reap(pidfd: int, flags: int = 0) -> Exit | None:
    """Wait for a process, and return its status. With os.WNOHANG, returns None if it is still running."""
    try:
        status = os.waitid(os.P_PIDFD, pidfd, os.WEXITED | flags)
    except ChildProcessError:
        return Exit(None)
    if status is None:
        return None
    return Exit(status.si_status if status.si_code == os.CLD_EXITED else -status.si_status)


def kill(pidfd: int) -> None:
    with suppress(ProcessLookupError):  # its parent has already reaped it
        signal.pidfd_send_signal(pidfd, signal.SIGKILL)


def fork(
    name: str,
    body: Callable[[], object],
    keep: Iterable[int],
    detach: Callable[[], None],
    death_signal: signal.Signals | None = None,
    close_last: int = -1,
) -> int:
    """Fork a process that runs `body` and exits, and return its pid. Raises OSError.

    In the child only the standard descriptors and `keep` stay open. `detach` must make every object there release its
    descriptor without closing it, because the numbers will be reused. `death_signal` is sent to the child when this
    process dies. `close_last` is closed after all other descriptors.
    """
    parent = os.getpid()
    gc.collect()  # otherwise garbage could close reused descriptors in the child
    allocator.release_free_memory()
    if pid := os.fork():
        return pid
    gc.freeze()  # the collector then copies no shared pages, and has less to scan at the next fork
    code = 1
    try:
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # in a foreground switch, the supervisor handles Ctrl-C
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        if death_signal is not None:
            libc.call("prctl", _PR_SET_PDEATHSIG, death_signal, 0, 0, 0)
        if death_signal is None or os.getppid() == parent:
            detach()
            close_others({0, 1, 2, *keep, close_last})
            if close_last >= 0:
                os.close(close_last)
            set_process_name(name)
            body()
            code = 0
    except SystemExit as end:
        code = end.code if isinstance(end.code, int) else 0 if end.code is None else 1
    except BaseException as error:
        if vitals.is_shortage(error):
            log.error("%s has run out of file descriptors: raise the switch's limit of open files", name)
        else:
            log.exception("%s failed", name)
    os._exit(code)


def spawn_daemon(
    name: str, body: Callable[[], object], keep: Iterable[int], log_fd: int, detach: Callable[[], None]
) -> None:
    """Like `fork`, but by a double fork into a new session, with `log_fd` as standard error. Raises OSError."""
    kept = [*keep, log_fd]

    def leave_session() -> None:
        os.setsid()
        os.chdir("/")
        with open(os.devnull, "r+b") as null:
            for source, target in ((null.fileno(), 0), (null.fileno(), 1), (log_fd, 2)):
                os.dup2(source, target)
        fork(name, body, kept, lambda: None)

    intermediate_pid = fork(name, leave_session, kept, detach)
    with suppress(ChildProcessError):  # the caller ignores SIGCHLD
        os.waitpid(intermediate_pid, 0)


def fork_failure(error: OSError) -> str:
    """Describe an error of `fork` for `appswitch status`."""
    return f"no process can be created ({error.strerror}): raise the switch's limits of processes and open files"


def close_others(keep: set[int]) -> None:
    """Close all descriptors but `keep` and those of the pinned installation."""
    table_size = int(procfs.status("self")["FDSize"])
    first = 0
    for fd in sorted({*keep, *pinning.descriptors(), table_size}):
        if first < fd:
            os.closerange(first, fd)
        first = fd + 1
