"""Builds the seccomp filter for `--generator ptrace`, in which a tracer process takes the place of a seccomp listener.

The kernel applies the strongest verdict of all filters: TRAP, then a listener's, then TRACE. Calls that an outer
listener intercepts therefore need TRAP, whose SIGSYS the tracer catches. All others get TRACE, which needs no signal.
"""

import errno
from collections.abc import Collection

from appswitch.launch import filter
from appswitch.linux.arch import AUDIT_ARCH, NUMBERS
from appswitch.linux.bpf import classic

#: This value lets the tracer distinguish our SIGSYS from one caused by the program's own filters.
SIGNAL_DATA = 0x4153
#: The tracer puts this in the sixth argument, which no trapped call uses, when it repeats a call for the kernel to
#: execute. It is no secret: a hostile program can make such calls proceed anyway, by swapping the descriptor in time.
PROCEED_MARK = 0x5AC7_41D3
#: SIOCOUTQNSD, the only trapped ioctl that is ever passed on to the kernel.
_PROCEEDING_IOCTL = 0x894B
_CLONE_UNTRACED = 0x00800000


def build(intercepted: Collection[str], *, sandbox: bool = False, raw_icmp: bool = False) -> bytes:
    """Return the filter. `intercepted` names the calls that an outer listener intercepts."""
    asm = classic.FilterAssembler()
    asm.load_arch()
    asm.jump_equal(AUDIT_ARCH, no="main-filter")
    asm.load_nr()
    for name in ("clone", "clone3"):
        asm.jump_equal(NUMBERS[name], yes=name)
    for name in sorted({*intercepted} - {"listen"}):  # listen() never proceeds: it could open a port of the host
        asm.jump_equal(NUMBERS[name], yes="ioctl" if name == "ioctl" else "mark")
    asm.jump("main-filter")

    asm.label("ioctl")
    asm.load_arg(1)
    asm.jump_equal(_PROCEEDING_IOCTL, no="main-filter")
    asm.label("mark")
    asm.load_arg(5)
    asm.jump_equal(PROCEED_MARK, no="main-filter")
    asm.ret(classic.TRACE)

    # An untraced child could get a tracer of the program's own, which would let its calls through.
    asm.label("clone")
    asm.load_arg(0)
    asm.jump_any_bit(_CLONE_UNTRACED, no="main-filter")
    asm.fail(errno.EPERM)
    asm.label("clone3")  # a filter cannot read its flags; C libraries fall back to clone()
    asm.fail(errno.ENOSYS)

    asm.label("main-filter")
    exceptions = dict.fromkeys(intercepted, classic.TRAP | SIGNAL_DATA)
    return asm.assemble() + filter.build(classic.TRACE, exceptions, sandbox=sandbox, raw_icmp=raw_icmp)
