"""Lets `appswitch-init`, our helper that runs first in a container, make five calls that seccomp may forbid.

The container's program must not gain those calls. Its seccomp profile thus allows them only with MARK as their sixth
argument, which the kernel ignores. The last of the calls installs our own filter, which refuses all five with MARK.
"""

import errno
from typing import Any

from appswitch.linux.arch import AUDIT_ARCH, MACHINE, NUMBERS
from appswitch.linux.bpf.classic import FilterAssembler
from appswitch.model.identity import Refusal

MARK, _MARK_ARGUMENT = 0x61707377, 5
_CALLS = {
    "unshare": 272 if MACHINE == "x86_64" else 97,
    "setns": NUMBERS.get("setns", 0),
    "landlock_create_ruleset": 444,
    "landlock_restrict_self": 446,
    "seccomp": NUMBERS.get("seccomp", 0),
}
_ALLOW = "SCMP_ACT_ALLOW"


def allow_marked_calls(profile: dict[str, Any]) -> dict[str, Any]:
    """Return the OCI seccomp profile with the marked calls allowed."""
    rules, default = profile.get("syscalls") or [], profile["defaultAction"]
    for name in _CALLS:
        if (first := _deciding_rule(rules, default, name)) is not None:
            if first["action"] == _ALLOW:
                continue
            rules = [rule | {"names": [other for other in rule["names"] if other != name]} for rule in rules]
            rules.append(first | _mark_condition(name, "SCMP_CMP_NE"))
        if default != _ALLOW:
            rules = [*rules, {"action": _ALLOW} | _mark_condition(name, "SCMP_CMP_EQ")]
    return profile | {"syscalls": [rule for rule in rules if rule["names"]]}


def check_io_uring(profile: dict[str, Any] | None) -> None:
    """Raise Refusal if the profile denies rings. A label must not loosen what an administrator may have required."""
    if not profile:
        return
    rules, default = profile.get("syscalls") or [], profile["defaultAction"]
    for name in ("io_uring_setup", "io_uring_enter", "io_uring_register"):
        rule = _deciding_rule(rules, default, name)
        if (default if rule is None else rule["action"]) not in (_ALLOW, "SCMP_ACT_LOG"):
            raise Refusal(
                f"--io-uring cannot work, because the container's seccomp profile denies {name}: give it a profile "
                "that allows io_uring_setup, io_uring_enter and io_uring_register"
            )


def _deciding_rule(rules: list[dict[str, Any]], default: str, name: str) -> dict[str, Any] | None:
    """Return the call's first unconditional rule, which overrides all others. runc skips those with the default."""
    unconditional = (rule for rule in rules if name in rule["names"] and not rule.get("args"))
    return next((rule for rule in unconditional if rule["action"] != default), None)


def _mark_condition(name: str, comparison: str) -> dict[str, Any]:
    """Return the part of a rule that compares the call's sixth argument with MARK."""
    return {"names": [name], "args": [{"index": _MARK_ARGUMENT, "value": MARK, "op": comparison}]}


def deny_marked_calls() -> bytes:
    """Return the BPF instructions that refuse the marked calls. They are prepended to the program's filter."""
    asm = FilterAssembler()
    asm.load_arch()
    asm.jump_equal(AUDIT_ARCH, no="check-mark")  # the profile also allows them in the 32-bit call table
    asm.load_nr()
    for number in _CALLS.values():
        asm.jump_equal(number, yes="check-mark")
    asm.jump_at_least(0, yes="rest")  # always
    asm.label("check-mark")
    asm.load_arg(_MARK_ARGUMENT)
    asm.jump_equal(MARK, yes=0, no=1)
    asm.fail(errno.EPERM)
    asm.label("rest")
    return asm.assemble()
