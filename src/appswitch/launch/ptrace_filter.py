"""The seccomp filter of a program that the ptrace generator serves.

Of all filters' verdicts the kernel takes the strongest: TRAP, then a listener's, then TRACE. So calls that an outer
listener takes need TRAP, whose SIGSYS the tracer intercepts. All others get TRACE, which leaves signals alone.
"""

from __future__ import annotations

import errno
from collections.abc import Collection

from appswitch.launch import filter
from appswitch.linux import seccomp
from appswitch.linux.arch import AUDIT_ARCH, NUMBERS
from appswitch.linux.bpf import classic

#: By this the tracer tells our SIGSYS from one of the program's own filters.
SIGNAL_DATA = 0x4153
#: In the sixth argument, which no trapped call has: the tracer repeats this call so that the kernel executes it.
#: It is no secret. A hostile program can make such calls proceed anyway, by exchanging the descriptor at that moment.
PROCEED_MARK = 0x5AC7_41D3
#: SIOCOUTQNSD, the only trapped ioctl that ever proceeds.
_PROCEEDING_IOCTL = 0x894B
_CLONE_UNTRACED = 0x00800000
_SET_MODE_FILTER = 1


def build(outranked: Collection[str]) -> bytes:
    """`outranked`: the names of the calls that an outer listener takes."""
    asm = classic.FilterAssembler()
    asm.load_arch()
    asm.jump_equal(AUDIT_ARCH, no="usual")
    asm.load_nr()
    for name in ("clone", "clone3", "seccomp"):
        asm.jump_equal(NUMBERS[name], yes=name)
    for name in sorted({*outranked} - {"listen"}):  # listen() never proceeds: it could open a port of the host
        asm.jump_equal(NUMBERS[name], yes="ioctl" if name == "ioctl" else "mark")
    asm.jump("usual")

    asm.label("ioctl")
    asm.load_arg(1)
    asm.jump_equal(_PROCEEDING_IOCTL, no="usual")
    asm.label("mark")
    asm.load_arg(5)
    asm.jump_equal(PROCEED_MARK, no="usual")
    asm.ret(classic.TRACE)

    # An untraced child could get a tracer of the program's own, which would let its calls through.
    asm.label("clone")
    asm.load_arg(0)
    asm.jump_any_bit(_CLONE_UNTRACED, no="usual")
    asm.fail(errno.EPERM)
    asm.label("clone3")  # a filter cannot read its flags; C libraries fall back to clone()
    asm.fail(errno.ENOSYS)

    # So would a listener of its own. The kernel gives the same error under the seccomp generator.
    asm.label("seccomp")
    asm.load_arg(0)
    asm.jump_equal(_SET_MODE_FILTER, no="usual")
    asm.load_arg(1)
    asm.jump_any_bit(seccomp.FLAG_NEW_LISTENER, no="usual")
    asm.fail(errno.EBUSY)

    asm.label("usual")
    return asm.assemble() + filter.build(classic.TRACE, dict.fromkeys(outranked, classic.TRAP | SIGNAL_DATA))
