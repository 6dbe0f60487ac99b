"""Probes whether this process already has another supervisor's seccomp listener, and which of our calls it intercepts.

WSL2 installs such a listener for mirrored networking, and Sysbox and LXD do for the calls that they emulate. The kernel
allows only one listener, so `appswitch run` must then use ptrace.
"""

import errno
import signal
import socket
from collections.abc import Iterator

from appswitch.launch import filter
from appswitch.linux import libc
from appswitch.linux.arch import NUMBERS
from appswitch.linux.bpf import classic
from appswitch.linux.process import child
from appswitch.linux.syscalls import seccomp

_PR_GET_SECCOMP = 21
#: Seconds that the listener has to answer each call.
_TIMEOUT = 5
#: Socket options have smaller numbers than this.
_MAX_OPTION = 128
_NO_LISTENER = "none"
_CALLS = [name for name in (*filter.TRAPPED, "setsockopt", "getsockopt", "ioctl") if name in NUMBERS]


def find() -> frozenset[str] | None:
    """Return the names of our trapped calls that the outer listener intercepts, or None if there is no listener.

    Raises OSError if the probe cannot run or does not finish.
    """
    if libc.libc.prctl(_PR_GET_SECCOMP, 0, 0, 0, 0) <= 0:
        return None
    try:  # probe in a child, because a filter cannot be removed
        report = child.run("the probe for another seccomp supervisor", _probe).data.decode()
    except child.ChildFailed as failure:
        failure.print()
        raise OSError(errno.ETIMEDOUT, "the trial was killed, or got no answer") from None
    return None if report == _NO_LISTENER else frozenset(report.split())


def _probe() -> child.ChildResult:
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGALRM])
    answer = " ".join(_intercepted_calls()) if _listener_exists() else _NO_LISTENER
    return child.ChildResult(answer.encode())


def _listener_exists() -> bool:
    """Return whether an outer listener exists, by trying to install our own."""
    asm = classic.FilterAssembler()
    asm.ret(classic.ALLOW)
    try:
        seccomp.install(asm.assemble())
    except seccomp.AlreadyFiltered:
        return True
    except OSError:
        pass  # no filter can be installed, which the program's start will report
    return False


def _intercepted_calls() -> list[str]:
    """Return the calls that the outer listener intercepts.

    Each call is made under two filters of ours that no process serves, so it fails with ENOSYS unless an outer filter
    has a stronger verdict. Only a listener beats the first (TRACE) but not the second (NOTIFY); a denial beats both.
    """
    _install_verdict(classic.TRACE)
    samples = ((name, arguments) for name in _CALLS for arguments in _sample_arguments(name))
    outranked = [(name, arguments) for name, arguments in samples if not _our_verdict_wins(name, arguments)]
    _install_verdict(classic.NOTIFY)
    return sorted({name for name, arguments in outranked if _our_verdict_wins(name, arguments)})


def _install_verdict(action: int) -> None:
    """Install a filter that returns this verdict for all calls that we trap."""
    asm = classic.FilterAssembler()
    asm.load_nr()
    for name in _CALLS:
        asm.jump_equal(NUMBERS[name], yes="ours")
    asm.ret(classic.ALLOW)
    asm.label("ours")
    asm.ret(action)
    seccomp.install(asm.assemble(), listener=False)


def _sample_arguments(name: str) -> Iterator[tuple[int, int]]:
    """Yield values to try as the second and third argument, because a filter may depend on them."""
    if name == "ioctl":
        yield from ((request, 0) for request in range(filter.IOCTL_FIRST, filter.IOCTL_LAST + 1))
    elif name.endswith("sockopt"):
        levels = socket.SOL_SOCKET, socket.IPPROTO_IP, socket.IPPROTO_IPV6, socket.IPPROTO_TCP
        yield from ((level, option) for level in levels for option in range(_MAX_OPTION))
    else:
        yield 0, 0


def _our_verdict_wins(name: str, arguments: tuple[int, int]) -> bool:
    """Return whether our verdict decides the call. The call has no effect, because its first argument is -1."""
    signal.alarm(_TIMEOUT)
    try:
        libc.syscall(NUMBERS[name], -1, *arguments, 0, 0, 0)
    except OSError as error:
        return error.errno == errno.ENOSYS
    return False
