"""Starts a process that accompanies this one after it has executed another program, without being its child."""

from __future__ import annotations

import errno
import os
import signal
from collections.abc import Callable, Collection
from contextlib import suppress

from appswitch.linux import libc
from appswitch.linux.process import procfs

_PR_SET_NAME = 15


def start(name: str, body: Callable[[int], object], keep: Collection[int]) -> None:
    """Call `body` with a pidfd of this process, in a double-forked process with a session of its own. Raises OSError.

    Only the descriptors in `keep` stay open there. The other standard ones lead to /dev/null.
    """
    old_handler = signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    try:
        with libc.closing_fd(os.pidfd_open(os.getpid())) as pidfd:
            if not (child := os.fork()):
                code = 1
                try:
                    os.setsid()
                    if not os.fork():
                        _detach(name, {*keep, pidfd})
                        body(pidfd)
                    code = 0
                finally:
                    os._exit(code)
        if os.waitpid(child, 0)[1]:
            raise OSError(errno.EAGAIN, os.strerror(errno.EAGAIN))
    finally:
        signal.signal(signal.SIGCHLD, old_handler)


def _detach(name: str, keep: set[int]) -> None:
    libc.call("prctl", _PR_SET_NAME, name.encode() + b"\0", 0, 0, 0)
    for fd in set(procfs.descriptors("self")) - keep:
        with suppress(OSError):
            os.close(fd)
    for _ in {0, 1, 2} - keep:
        os.set_inheritable(os.open(os.devnull, os.O_RDWR), True)
