"""Builds the part of a program's seccomp filter for io_uring (`trap/calls/io_uring.py`).

The kernel never executes the program's io_uring_setup(). Without `--io-uring` the other two calls are refused too, so
that a ring from outside is useless.
"""

import errno

from appswitch.linux.arch import NUMBERS
from appswitch.linux.bpf.classic import ALLOW, NOTIFY, FilterAssembler

TRAPPED = ("io_uring_setup", "io_uring_register")
#: In the opcode of io_uring_register(2), this bit says that the ring is given by its registered index.
REGISTERED_RING = 1 << 31
_PROBE = 8
#: This and higher opcodes are not among those of model/serving/rings.py.
_FIRST_UNKNOWN_OPCODE = 32


def add(asm: FilterAssembler, trap: int, *, allows_rings: bool) -> None:
    """Emit code for the three calls. The call's number must be loaded. Other calls continue after this code.

    A tracer gets none of them, because an outer listener would come first and might let them through.
    """
    other_call, notify, refuse, unknown, allow = (asm.new_label() for _ in range(5))
    asm.jump_equal(NUMBERS["io_uring_setup"], yes=notify if trap == NOTIFY else refuse)
    asm.jump_equal(NUMBERS["io_uring_enter"], yes=allow if allows_rings else refuse)
    asm.jump_equal(NUMBERS["io_uring_register"], yes=0 if allows_rings else refuse, no=other_call)
    if allows_rings:
        asm.load_arg(1)
        asm.mask(REGISTERED_RING - 1)
        asm.jump_equal(_PROBE, yes=notify)
        asm.jump_at_least(_FIRST_UNKNOWN_OPCODE, yes=unknown)
        asm.label(allow)
        asm.ret(ALLOW)
        asm.label(unknown)
        asm.fail(errno.EINVAL)
    asm.label(notify)
    asm.ret(NOTIFY)
    asm.label(refuse)
    asm.fail(errno.ENOSYS)
    asm.label(other_call)
