"""Builds the part of the seccomp filter that lets the switch apply a program's own Landlock rules for ports.

It traps the calls that make such rules, and protects the resource limit that marks a confined process
(`trap/calls/landlock.py`). It precedes the rest of the filter, and passes on every call that it does not decide.
"""

import errno

from appswitch.launch import filter_32_bits
from appswitch.linux.arch import AUDIT_ARCH, MACHINE, NUMBERS
from appswitch.linux.bpf.classic import NOTIFY, FilterAssembler
from appswitch.linux.isolation import landlock

TRAPPED = ("landlock_create_ruleset", "landlock_add_rule", "landlock_restrict_self")
#: The kernel has not enforced this limit since Linux 2.4.25 (getrlimit(2)).
RLIMIT_LOCKS = 10
#: The numbers of setrlimit and prlimit64 for 32-bit programs.
_LIMIT_CALLS_32_BITS = {"x86_64": (75, 340), "aarch64": (75, 369)}


def build(trap: int = NOTIFY) -> bytes:
    """Return the code. `trap` is the verdict for a trapped call."""
    asm = FilterAssembler()
    asm.load_arch()
    asm.jump_equal(AUDIT_ARCH, no="foreign")
    asm.load_nr()
    asm.jump_equal(NUMBERS["landlock_create_ruleset"], yes="create")
    asm.jump_equal(NUMBERS["landlock_add_rule"], yes="add-rule")
    asm.jump_equal(NUMBERS["landlock_restrict_self"], yes="restrict")
    asm.jump_equal(NUMBERS["setrlimit"], yes="setrlimit")
    asm.jump_equal(NUMBERS["prlimit64"], yes="prlimit", no="rest")

    asm.label("foreign")
    setrlimit, prlimit = _LIMIT_CALLS_32_BITS[MACHINE]
    asm.jump_equal(filter_32_bits.TABLE.arch, no="rest")
    asm.load_nr()
    asm.jump_equal(setrlimit, yes="setrlimit")
    asm.jump_equal(prlimit, yes="prlimit", no="rest")

    asm.label("create")
    asm.load_arg(2)
    asm.jump_equal(0, no="rest")  # with flags, it only asks for the version
    asm.load_arg(landlock.OWN_RULESET_ARGUMENT)
    asm.jump_equal(landlock.OWN_LAYER, yes="rest", no="trap")
    asm.label("add-rule")
    asm.load_arg(1)
    asm.jump_equal(landlock.RULE_NET_PORT, yes="trap", no="rest")
    asm.label("restrict")
    asm.load_arg(landlock.OWN_LAYER_ARGUMENT)
    asm.jump_equal(landlock.OWN_LAYER, yes="rest")
    asm.label("trap")
    asm.ret(trap)

    _add_limit_guard(asm)
    asm.label("rest")
    return asm.assemble()


def _add_limit_guard(asm: FilterAssembler) -> None:
    """Emit the labels `setrlimit` and `prlimit`. Setting RLIMIT_LOCKS succeeds, and changes nothing."""
    asm.label("setrlimit")
    asm.load_arg(0)
    asm.jump_equal(RLIMIT_LOCKS, yes="ignore", no="rest")
    asm.label("prlimit")
    asm.load_arg(1)
    asm.jump_equal(RLIMIT_LOCKS, no="rest")
    _jump_if_null(asm, 2, "rest")  # it only reads the limit
    _jump_if_null(asm, 3, "ignore")
    asm.fail(errno.EPERM)  # a filter cannot return the old limit
    asm.label("ignore")
    asm.fail(0)


def _jump_if_null(asm: FilterAssembler, argument: int, target: str) -> None:
    not_null = asm.new_label()
    asm.load_arg(argument)
    asm.jump_equal(0, no=not_null)
    asm.load_upper_half(argument)
    asm.jump_equal(0, yes=target)
    asm.label(not_null)
