"""Builds the part of the seccomp filter that keeps a program with `--sandbox` away from its user's other processes.

It precedes the main filter, and passes on every call that it does not decide. Landlock covers signals and ptrace.
"""

import errno

from appswitch.launch import filter_32_bits
from appswitch.linux.arch import AUDIT_ARCH, MACHINE, NUMBERS
from appswitch.linux.bpf.classic import ERRNO, FilterAssembler

#: These change the limits or the scheduling of a process, whose ID is their first argument. 0 means the caller.
BY_PROCESS = ("prlimit64", "sched_setaffinity", "sched_setattr", "sched_setparam", "sched_setscheduler")
#: These take a kind of ID and then the ID. The value is the kind that means one process, rather than a group or a user.
BY_KIND = {"setpriority": 0, "ioprio_set": 1}
TRAPPED = (*BY_PROCESS, *BY_KIND)
#: The kernel's keyrings hold credentials, such as Kerberos tickets.
_KEYRINGS = ("add_key", "request_key", "keyctl")
#: These type into a terminal, or paste into a virtual console.
_TIOCSTI = 0x5412
_TIOCLINUX = 0x541C

_SHARED_32_BITS = {
    "ioctl": 54,
    "setpriority": 97,
    "sched_setparam": 154,
    "sched_setscheduler": 156,
    "sched_setaffinity": 241,
}
_OWN_32_BITS = {
    "x86_64": {
        "add_key": 286,
        "request_key": 287,
        "keyctl": 288,
        "ioprio_set": 289,
        "prlimit64": 340,
        "sched_setattr": 351,
    },
    "aarch64": {
        "add_key": 309,
        "request_key": 310,
        "keyctl": 311,
        "ioprio_set": 314,
        "prlimit64": 369,
        "sched_setattr": 380,
    },
}


def build(trap: int) -> bytes:
    """Return the code. `trap` is the verdict for a call that names a process, which the switch then checks."""
    asm = FilterAssembler()
    asm.load_arch()
    asm.jump_equal(AUDIT_ARCH, no="foreign")
    _add_table(asm, NUMBERS, trap)
    asm.label("foreign")
    asm.jump_equal(filter_32_bits.TABLE.arch, no="main-filter")
    _add_table(asm, _SHARED_32_BITS | _OWN_32_BITS[MACHINE], ERRNO | errno.EPERM)  # the switch knows one table
    asm.label("main-filter")
    return asm.assemble()


def _add_table(asm: FilterAssembler, numbers: dict[str, int], on_named_process: int) -> None:
    """Emit the checks for one table of system calls."""
    ioctl, unknown, denied, first_is_id, second_is_id, named = (asm.new_label() for _ in range(6))
    by_kind = {name: asm.new_label() for name in BY_KIND}
    asm.load_nr()
    asm.jump_equal(numbers["ioctl"], yes=ioctl)
    for name in _KEYRINGS:
        asm.jump_equal(numbers[name], yes=unknown)
    for name in BY_PROCESS:
        asm.jump_equal(numbers[name], yes=first_is_id)
    for name, label in by_kind.items():
        asm.jump_equal(numbers[name], yes=label)
    asm.jump("main-filter")

    asm.label(ioctl)
    asm.load_arg(1)
    asm.jump_equal(_TIOCSTI, yes=denied)
    asm.jump_equal(_TIOCLINUX, yes=denied, no="main-filter")

    for name, label in by_kind.items():
        asm.label(label)
        asm.load_arg(0)
        asm.jump_equal(BY_KIND[name], yes=second_is_id, no=denied)
    asm.label(second_is_id)
    asm.load_arg(1)
    asm.jump_equal(0, yes="main-filter", no=named)
    asm.label(first_is_id)
    asm.load_arg(0)
    asm.jump_equal(0, yes="main-filter")
    asm.label(named)
    asm.ret(on_named_process)

    asm.label(unknown)
    asm.fail(errno.ENOSYS)
    asm.label(denied)
    asm.fail(errno.EPERM)
