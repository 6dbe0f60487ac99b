"""Builds the part of the seccomp filter for `--trap-epoll` (`trap/inspection/epoll_records.py`).

It precedes the rest of the filter, and passes on every call that it does not trap.
"""

from appswitch.linux.arch import AUDIT_ARCH, NUMBERS
from appswitch.linux.bpf.classic import NOTIFY, FilterAssembler

TRAPPED = ("epoll_ctl",)
_CTL_ADD, _CTL_MOD = 1, 3  # linux/process/epoll.py is slow to import


def build(trap: int = NOTIFY) -> bytes:
    """Return the code, which gives EPOLL_CTL_ADD and EPOLL_CTL_MOD the verdict `trap`."""
    asm = FilterAssembler()
    asm.load_arch()
    asm.jump_equal(AUDIT_ARCH, no="rest")
    asm.load_nr()
    asm.jump_equal(NUMBERS["epoll_ctl"], no="rest")
    asm.load_arg(1)
    asm.jump_equal(_CTL_ADD, yes="trap")
    asm.jump_equal(_CTL_MOD, no="rest")
    asm.label("trap")
    asm.ret(trap)
    asm.label("rest")
    return asm.assemble()
