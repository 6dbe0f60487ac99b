"""Starts a process that accompanies this one after it has executed another program, without being its child."""

import _signal  # type: ignore[import-not-found]  # the part of `signal` that needs no other import
import errno
import os
lazy from collections.abc import Callable, Collection

from appswitch.linux import libc
from appswitch.linux.arch import NR
from appswitch.linux.process import forked

_PR_SET_NAME = 15
_STDERR = 2


def start(
    name: str,
    body: Callable[[int], object],
    keep: Collection[int],
    report: Callable[[str], object] | None = None,
) -> None:
    """Call `body` with a pidfd of this process, in a double-forked process with a session of its own. Raises OSError.

    Only the descriptors in `keep` stay open there. The other standard ones lead to /dev/null.

    If `body` raises an exception, `report` gets its description. By default, that goes to the accompanied process's
    standard error.
    """

    def run() -> None:
        _detach(name, {*keep, pidfd})
        body(pidfd)

    def print_failure(message: str) -> None:
        if _STDERR not in keep:  # holding it all along would keep a pipe open
            os.dup2(libc.syscall(NR.pidfd_getfd, pidfd, _STDERR, 0), _STDERR)
        forked.print_failure(message)

    def fork_again() -> None:
        os.setsid()
        try:
            if not os.fork():
                forked.run_and_exit(name, run, report or print_failure)
        except OSError:
            os._exit(1)  # the caller reports this

    old_handler = _signal.signal(_signal.SIGCHLD, _signal.SIG_DFL)
    try:
        with libc.closing_fd(os.pidfd_open(os.getpid())) as pidfd:
            if not (child := os.fork()):
                forked.run_and_exit(name, fork_again)
        if os.waitpid(child, 0)[1]:
            raise OSError(errno.EAGAIN, os.strerror(errno.EAGAIN))
    finally:
        _signal.signal(_signal.SIGCHLD, old_handler)


def _detach(name: str, keep: set[int]) -> None:
    libc.call("prctl", _PR_SET_NAME, name.encode() + b"\0", 0, 0, 0)
    for fd in set(map(int, os.listdir("/proc/self/fd"))) - keep:
        try:
            os.close(fd)
        except OSError:
            continue  # this was the listing's own
    for _ in {0, 1, 2} - keep:
        os.set_inheritable(os.open(os.devnull, os.O_RDWR), True)
