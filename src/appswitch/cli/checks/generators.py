"""Which trap generators this process could use, and which one `--generator auto` takes."""

from __future__ import annotations

import os
from collections.abc import Iterator

from appswitch.cli.checks import NOTE, OK, Facts, Finding
from appswitch.kernel import hooks
from appswitch.launch import outer_listener
from appswitch.linux import access, control_groups


def generators(facts: Facts) -> Iterator[Finding]:
    taken = outer_listener.find()
    yield _seccomp(taken)
    yield _ptrace(taken)
    yield _kernel(facts, taken)


def _seccomp(taken: frozenset[str] | None) -> Finding:
    if taken is None:
        return Finding(OK, "seccomp is available, and `auto` takes it")
    calls = f", which takes {', '.join(sorted(taken))}" if taken else ""
    return Finding(
        NOTE,
        f"seccomp is not available under another seccomp listener{calls}",
        "for faster connects, run outside of it; on WSL2, set networkingMode=nat in .wslconfig",
    )


def _ptrace(taken: frozenset[str] | None) -> Finding:
    if reason := access.ptrace_refusal():
        fix = "run it without a debugger or strace, and have a container around it allow ptrace(2)"
        return Finding(NOTE, f"ptrace is not available ({reason})", fix)
    return Finding(OK, "ptrace is available" + ("" if taken is None else ", and `auto` takes it"))


def _kernel(facts: Facts, taken: frozenset[str] | None) -> Finding:
    """It is opt-in, so its absence is no more than a remark."""
    if reason := _why_no_kernel(facts, taken):
        return Finding(OK, f"the optional kernel generator is not available: {reason}")
    return Finding(OK, "the kernel generator is available")


def _why_no_kernel(facts: Facts, taken: frozenset[str] | None) -> str | None:
    if facts.uid != 0:
        return "it needs root"
    if taken is not None:
        return "it needs a seccomp listener"
    group = control_groups.own()
    if group is None or not os.access(group.mount + group.path, os.W_OK):
        return "it needs a writable cgroup2 file system"
    try:
        for fd in hooks.load():
            os.close(fd)
    except OSError as error:
        return str(error.strerror)
    return None
