"""Wraps ptrace(2): the requests of a tracer, and a way to make a thread restart its system call transparently."""

import ctypes
import os
import signal
from collections.abc import Callable
from contextlib import suppress

from appswitch.linux.arch import AUDIT_ARCH
from appswitch.linux.libc import last_error

TRACEME = 0
_GETEVENTMSG = 0x4201
CONT, DETACH, SYSCALL = 7, 17, 24
GETSIGINFO, GETREGSET, SETREGSET, SEIZE, INTERRUPT, LISTEN = 0x4202, 0x4204, 0x4205, 0x4206, 0x4207, 0x4208
_SETSIGINFO, _GETSIGMASK, _SETSIGMASK, _GET_SYSCALL_INFO = 0x4203, 0x420A, 0x420B, 0x420E
SETOPTIONS = 0x4200
O_TRACESYSGOOD, O_TRACEFORK, O_TRACEVFORK, O_TRACECLONE = 0x1, 0x2, 0x4, 0x8
O_TRACEEXEC, O_TRACESECCOMP, O_EXITKILL = 0x10, 0x80, 0x100000
#: The status of a stop is a signal number, with one of these events in its second byte.
EVENT_EXEC, EVENT_SECCOMP, EVENT_STOP = 4, 7, 128
#: The events of fork(), vfork() and clone().
NEW_THREAD_EVENTS = (1, 2, 3)
#: The status of a stop at the entry or exit of a system call.
SYSCALL_STOP = signal.SIGTRAP | 0x80
#: The flag __WALL of wait(2), which includes threads.
WALL = 0x40000000
_SYS_SECCOMP = 1
_SYSCALL_INFO_ENTRY = 1

_ptrace = ctypes.CDLL(None, use_errno=True).ptrace
_ptrace.argtypes = (ctypes.c_long, ctypes.c_long, ctypes.c_void_p, ctypes.c_void_p)
_ptrace.restype = ctypes.c_long
_mask = ctypes.c_uint64()


def request(operation: int, tid: int, address: int = 0, data: int = 0) -> None:
    """Make a ptrace request. Raises OSError, which is ProcessLookupError if the thread was killed."""
    if _ptrace(operation, tid, address, data) < 0:
        raise last_error()


def event_message(tid: int) -> int:
    """Return the thread id that belongs to the event for which a thread has stopped."""
    message = ctypes.c_ulong()
    request(_GETEVENTMSG, tid, 0, ctypes.addressof(message))
    return message.value


def is_tracee(tid: int) -> bool:
    """Return whether this process, which must have no children, traces the thread."""
    try:
        os.waitid(os.P_PID, tid, os.WEXITED | os.WNOHANG | os.WNOWAIT | WALL)
    except ChildProcessError:
        return False
    return True


def signal_mask(tid: int) -> int:
    """Return the mask of the signals that a stopped thread blocks."""
    request(_GETSIGMASK, tid, ctypes.sizeof(_mask), ctypes.addressof(_mask))
    return _mask.value


def set_signal_mask(tid: int, mask: int) -> None:
    _mask.value = mask
    request(_SETSIGMASK, tid, ctypes.sizeof(_mask), ctypes.addressof(_mask))


def seccomp_data(tid: int) -> int | None:
    """Return the data of the seccomp verdict for a thread stopped by SIGSYS, or None if no filter sent the signal."""
    info = (ctypes.c_int * 32)()
    request(GETSIGINFO, tid, 0, ctypes.addressof(info))
    _, data, code = info[:3]  # si_signo, si_errno, si_code
    return data if code == _SYS_SECCOMP else None


def is_entering_native_call(tid: int) -> bool:
    """Return whether a thread has stopped at the entry of a system call, and not of a 32-bit one."""
    info = (ctypes.c_uint32 * 2)()  # the start of struct ptrace_syscall_info: op and arch
    request(_GET_SYSCALL_INFO, tid, ctypes.sizeof(info), ctypes.addressof(info))
    return bool(info[0] & 0xFF == _SYSCALL_INFO_ENTRY and info[1] == AUDIT_ARCH)


def saved_first_argument(tid: int) -> int:
    """Return the kernel's copy of the first argument of a stopped thread's last system call (orig_x0 on aarch64).

    The kernel reports it only for stops at a call's entry, which it recognises by their siginfo. /proc/PID/syscall
    needs a call number, and setting one overwrites the copy on recent kernels.
    """
    own, as_entry = (ctypes.c_int * 32)(), (ctypes.c_int * 32)(signal.SIGTRAP, 0, signal.SIGTRAP | EVENT_SECCOMP << 8)
    info = (ctypes.c_int64 * 5)()  # the start of struct ptrace_syscall_info, up to args[0]
    request(GETSIGINFO, tid, 0, ctypes.addressof(own))
    request(_SETSIGINFO, tid, 0, ctypes.addressof(as_entry))
    request(_GET_SYSCALL_INFO, tid, ctypes.sizeof(info), ctypes.addressof(info))
    request(_SETSIGINFO, tid, 0, ctypes.addressof(own))
    return int(info[-1])


def seize(tid: int) -> bool:
    """Attach to a thread without stopping it. Return False if it has exited or is already traced."""
    return bool(_ptrace(SEIZE, tid, None, None) >= 0)


def interrupt(tid: int) -> bool:
    """Interrupt a thread's blocking call; `release` must follow. Return False if it has exited or is already traced."""
    return seize(tid) and bool(_ptrace(INTERRUPT, tid, None, None) >= 0)


def release(tid: int, while_stopped: Callable[[], None] = lambda: None) -> bool:
    """Detach from an interrupted thread, so that it restarts its call. Return False if it has not stopped yet.

    A thread that waits for memory stops only after that wait. `while_stopped` is called just before it continues.
    """
    try:
        stopped, status = os.waitpid(tid, WALL | os.WNOHANG)
    except ChildProcessError:
        return True  # it has exited
    if not stopped:
        return False
    with suppress(ProcessLookupError):  # it has exited
        while_stopped()
    is_for_signal = os.WIFSTOPPED(status) and not status >> 16  # one arrived first, and must not be lost
    _ptrace(DETACH, tid, None, os.WSTOPSIG(status) if is_for_signal else None)
    return True
