"""A container's seccomp profile must let `appswitch-init` make four calls, and the program no more than before. Pure.

So the profile allows them only with MARK as their sixth argument, which the kernel does not use. The last of them
installs our filter, and that refuses them with MARK.
"""

from __future__ import annotations

import errno
from typing import Any

from appswitch.linux.arch import MACHINE, NUMBERS
from appswitch.linux.bpf.classic import FilterAssembler

MARK, _ARGUMENT = 0x61707377, 5
_CALLS = {
    "unshare": 272 if MACHINE == "x86_64" else 97,
    "landlock_create_ruleset": 444,
    "landlock_restrict_self": 446,
    "seccomp": NUMBERS.get("seccomp", 0),
}
_ALLOW = "SCMP_ACT_ALLOW"


def opened(profile: dict[str, Any]) -> dict[str, Any]:
    """The profile, with the marked calls allowed."""
    rules, default = profile.get("syscalls") or [], profile["defaultAction"]
    for name in _CALLS:
        # In libseccomp the first rule without conditions overrides all others; runc skips those that say the default.
        plain = (rule for rule in rules if name in rule["names"] and not rule.get("args") and rule["action"] != default)
        first = next(plain, None)
        if first is not None:
            if first["action"] == _ALLOW:
                continue
            rules = [rule | {"names": [other for other in rule["names"] if other != name]} for rule in rules]
            rules.append(first | _when(name, "SCMP_CMP_NE"))
        if default != _ALLOW:
            rules = [*rules, {"action": _ALLOW} | _when(name, "SCMP_CMP_EQ")]
    return profile | {"syscalls": [rule for rule in rules if rule["names"]]}


def _when(name: str, comparison: str) -> dict[str, Any]:
    return {"names": [name], "args": [{"index": _ARGUMENT, "value": MARK, "op": comparison}]}


def closing() -> bytes:
    """The instructions that go before a program's filter."""
    asm = FilterAssembler()
    asm.load_nr()
    for number in _CALLS.values():
        asm.jump_equal(number, yes="opened")
    asm.jump_at_least(0, yes="rest")
    asm.label("opened")
    asm.load_arg(_ARGUMENT)
    asm.jump_equal(MARK, yes=0, no=1)
    asm.fail(errno.EPERM)
    asm.label("rest")
    return asm.assemble()
