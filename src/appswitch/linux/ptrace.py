"""ptrace(2): the requests of a tracer, and making threads repeat their system calls without their noticing."""

from __future__ import annotations

import ctypes
import os
import signal

CONT, DETACH, SYSCALL = 7, 17, 24
GETSIGINFO, GETREGSET, SETREGSET, SEIZE, INTERRUPT, LISTEN = 0x4202, 0x4204, 0x4205, 0x4206, 0x4207, 0x4208
_GETSIGMASK, _SETSIGMASK = 0x420A, 0x420B
O_TRACESYSGOOD, O_TRACEFORK, O_TRACEVFORK, O_TRACECLONE = 0x1, 0x2, 0x4, 0x8
O_TRACEEXEC, O_TRACESECCOMP, O_EXITKILL = 0x10, 0x80, 0x100000
#: A stop's code is a signal, with one of these events in its second byte.
EVENT_EXEC, EVENT_SECCOMP, EVENT_STOP = 4, 7, 128
#: The code of a stop at a call's entry or exit.
SYSCALL_STOP = signal.SIGTRAP | 0x80
#: For wait(2): threads too.
WALL = 0x40000000
_SYS_SECCOMP = 1

_ptrace = ctypes.CDLL(None, use_errno=True).ptrace
_ptrace.argtypes = (ctypes.c_long, ctypes.c_long, ctypes.c_void_p, ctypes.c_void_p)
_ptrace.restype = ctypes.c_long
_mask = ctypes.c_uint64()


def request(what: int, tid: int, address: int = 0, data: int = 0) -> None:
    """Raises OSError: ProcessLookupError if the thread was killed."""
    if _ptrace(what, tid, address, data) < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))


def signal_mask(tid: int) -> int:
    """The signals that a stopped thread blocks, as bits."""
    request(_GETSIGMASK, tid, ctypes.sizeof(_mask), ctypes.addressof(_mask))
    return _mask.value


def set_signal_mask(tid: int, mask: int) -> None:
    _mask.value = mask
    request(_SETSIGMASK, tid, ctypes.sizeof(_mask), ctypes.addressof(_mask))


def seccomp_data(tid: int) -> int | None:
    """For a thread stopped by SIGSYS: the data of the filter's verdict; None if no filter has sent the signal."""
    info = (ctypes.c_int * 32)()
    request(GETSIGINFO, tid, 0, ctypes.addressof(info))
    _, data, code = info[:3]
    return data if code == _SYS_SECCOMP else None


def interrupt(tid: int) -> bool:
    """Have the thread leave the call that it is blocked in; True if `release` is to follow. False: gone, or traced."""
    return bool(_ptrace(SEIZE, tid, None, None) >= 0 and _ptrace(INTERRUPT, tid, None, None) >= 0)


def let_go(tid: int) -> bool:
    """Let it make its call again; False when it has not left it yet: one that waits for memory only does then."""
    try:
        if not os.waitpid(tid, WALL | os.WNOHANG)[0]:
            return False
    except ChildProcessError:
        return True  # it has ended
    _ptrace(DETACH, tid, None, None)
    return True
