"""Builds the part of a program's seccomp filter that refuses a seccomp listener of the program's own.

That listener would get the trapped calls, and could let them through. The kernel refuses it too, with the same error,
but not under the ptrace generator, nor after the switch has been killed.
"""

import errno

from appswitch.linux.bpf.classic import ALLOW, FilterAssembler
from appswitch.linux.syscalls import seccomp


def add(asm: FilterAssembler, number: int) -> None:
    """Emit code for seccomp(2), which has this number. The call's number must be loaded. Other calls continue."""
    other_call, refuse, allow = (asm.new_label() for _ in range(3))
    asm.jump_equal(number, no=other_call)
    asm.load_arg(0)
    asm.jump_equal(seccomp.SET_MODE_FILTER, no=allow)
    asm.load_arg(1)
    asm.jump_any_bit(seccomp.FLAG_NEW_LISTENER, no=allow)
    # libseccomp detects the kernel's features by the EFAULT for a null pointer.
    asm.load_arg(2)
    asm.jump_equal(0, no=refuse)
    asm.load_upper_half(2)
    asm.jump_equal(0, yes=allow)
    asm.label(refuse)
    asm.fail(errno.EBUSY)
    asm.label(allow)
    asm.ret(ALLOW)
    asm.label(other_call)
