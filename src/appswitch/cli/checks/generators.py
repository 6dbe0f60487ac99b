"""The `appswitch doctor` check of trap generators, the mechanisms that deliver a program's calls to the switch.

It reports which of seccomp, ptrace and kernel (BPF) are available here, and which `--generator auto` chooses.
`outer_calls` are the system calls that another seccomp listener already traps in this process, or None without one.
"""

from __future__ import annotations

import os
from collections.abc import Iterator

from appswitch.cli.checks import NOTE, OK, Finding, HostFacts
from appswitch.kernel import hooks
from appswitch.launch import outer_listener
from appswitch.linux import access, control_groups


def generators(facts: HostFacts) -> Iterator[Finding]:
    outer_calls = outer_listener.find()
    yield _check_seccomp(outer_calls)
    yield _check_ptrace(outer_calls)
    yield _check_kernel(facts, outer_calls)


def _check_seccomp(outer_calls: frozenset[str] | None) -> Finding:
    if outer_calls is None:
        return Finding(OK, "seccomp is available, and `auto` takes it")
    calls = f", which takes {', '.join(sorted(outer_calls))}" if outer_calls else ""
    return Finding(
        NOTE,
        f"seccomp is not available under another seccomp listener{calls}",
        "for faster connects, run outside of it; on WSL2, set networkingMode=nat in .wslconfig",
    )


def _check_ptrace(outer_calls: frozenset[str] | None) -> Finding:
    if reason := access.ptrace_refusal():
        fix = "run it without a debugger or strace, and have a container around it allow ptrace(2)"
        return Finding(NOTE, f"ptrace is not available ({reason})", fix)
    return Finding(OK, "ptrace is available" + ("" if outer_calls is None else ", and `auto` takes it"))


def _check_kernel(facts: HostFacts, outer_calls: frozenset[str] | None) -> Finding:
    """Report on the kernel generator. It is optional, so its absence is not a problem."""
    if reason := _why_no_kernel(facts, outer_calls):
        return Finding(OK, f"the optional kernel generator is not available: {reason}")
    return Finding(OK, "the kernel generator is available")


def _why_no_kernel(facts: HostFacts, outer_calls: frozenset[str] | None) -> str | None:
    if facts.uid != 0:
        return "it needs root"
    if outer_calls is not None:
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
