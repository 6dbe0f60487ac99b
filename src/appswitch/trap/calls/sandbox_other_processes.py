"""Lets a program with `--sandbox` change the limits and the scheduling of its own processes, and of no other.

The kernel allows these calls on any process of the same user. Their target is in a register, so the program cannot
change it after the check. `launch/sandbox_filter.py` traps them.
"""

import errno

from appswitch.launch.sandbox_filter import BY_KIND
from appswitch.linux.arch import NR, NUMBERS
from appswitch.linux.process import capabilities
from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.program import Failure, TrappedProgram
from appswitch.trap.worker import Worker

_ID_IS_SECOND = frozenset(NUMBERS[name] for name in BY_KIND if name in NUMBERS)
_MAX_PID = 0x7FFFFFFF


def check_target(worker: Worker, program: TrappedProgram, call: Call) -> None:
    """Let the kernel continue the call if it only reads, or if its target is in the sandbox's user namespace."""
    pid = (call.a1 if call.nr in _ID_IS_SECOND else call.a0) & 0xFFFFFFFF
    only_reads = call.nr == NR.prlimit64 and not call.a2
    if not only_reads and pid <= _MAX_PID:  # the kernel refuses a negative ID
        try:
            is_own = capabilities.is_target_inside(call.tid, pid, program.diag.fileno())
        except FileNotFoundError, ProcessLookupError:
            raise Failure(errno.ESRCH) from None
        except OSError:
            is_own = False
        if not is_own:
            raise Failure(errno.EPERM)
    program.proceed(call)
