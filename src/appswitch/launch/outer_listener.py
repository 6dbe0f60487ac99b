"""Finds out by trial whether this process is under another's seccomp listener, and which of our calls that takes.

WSL2 installs such a listener for mirrored networking; so do Sysbox, and LXD for intercepted calls.
"""

from __future__ import annotations

import errno
import os
import signal
import socket
from collections.abc import Iterator
from contextlib import suppress

from appswitch.launch import filter
from appswitch.linux import libc, seccomp
from appswitch.linux.arch import NUMBERS
from appswitch.linux.bpf import classic

_PR_GET_SECCOMP = 21
#: Seconds that the listener has to answer each call.
_TIMEOUT = 5
#: Socket options have smaller numbers than this.
_MAX_OPTION = 128
_NONE = "none"
_CALLS = [name for name in (*filter.TRAPPED, "setsockopt", "getsockopt", "ioctl") if name in NUMBERS]


def find() -> frozenset[str] | None:
    """The names of the trapped calls that the listener takes; None if there is no listener.

    Raises OSError if the trial cannot be made or does not end.
    """
    if libc.libc.prctl(_PR_GET_SECCOMP, 0, 0, 0, 0) <= 0:
        return None
    read, write = os.pipe()
    with open(read, encoding="ascii") as pipe:
        try:
            if not (child := os.fork()):  # a filter cannot be removed again
                try:
                    signal.signal(signal.SIGALRM, signal.SIG_DFL)
                    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGALRM])
                    os.write(write, f"{' '.join(_taken()) if _exists() else _NONE}\n".encode())
                finally:
                    os._exit(0)
        finally:
            os.close(write)
        report = pipe.read()
    with suppress(ChildProcessError):  # the caller ignores SIGCHLD
        os.waitpid(child, 0)
    if not report:
        raise OSError(errno.ETIMEDOUT, "the trial was killed, or got no answer")
    return None if report.strip() == _NONE else frozenset(report.split())


def _exists() -> bool:
    asm = classic.FilterAssembler()
    asm.ret(classic.ALLOW)
    try:
        seccomp.install(asm.assemble())
    except seccomp.AlreadyFiltered:
        return True
    except OSError:
        pass  # no filter can be installed, which the program's start will report
    return False


def _taken() -> list[str]:
    """A verdict that nobody serves fails a call with ENOSYS, unless an outer filter has a stronger one.

    Only a listener's is stronger than TRACE, and yet no stronger than our NOTIFY. Outer denials thus stay in force.
    """
    _give_verdict(classic.TRACE)
    outranked = [(name, arguments) for name in _CALLS for arguments in _samples(name) if not _is_ours(name, arguments)]
    _give_verdict(classic.NOTIFY)
    return sorted({name for name, arguments in outranked if _is_ours(name, arguments)})


def _give_verdict(action: int) -> None:
    asm = classic.FilterAssembler()
    asm.load_nr()
    for name in _CALLS:
        asm.jump_equal(NUMBERS[name], yes="ours")
    asm.ret(classic.ALLOW)
    asm.label("ours")
    asm.ret(action)
    seccomp.install(asm.assemble(), listener=False)


def _samples(name: str) -> Iterator[tuple[int, int]]:
    """Values for the second and third argument, because a filter may look at them."""
    if name == "ioctl":
        yield from ((request, 0) for request in range(filter.IOCTL_FIRST, filter.IOCTL_LAST + 1))
    elif name.endswith("sockopt"):
        levels = socket.SOL_SOCKET, socket.IPPROTO_IP, socket.IPPROTO_IPV6, socket.IPPROTO_TCP
        yield from ((level, option) for level in levels for option in range(_MAX_OPTION))
    else:
        yield 0, 0


def _is_ours(name: str, arguments: tuple[int, int]) -> bool:
    """Whether our verdict decides the call. With -1 as its first argument it has no effect."""
    signal.alarm(_TIMEOUT)
    try:
        libc.syscall(NUMBERS[name], -1, *arguments, 0, 0, 0)
    except OSError as error:
        return error.errno == errno.ENOSYS
    return False
