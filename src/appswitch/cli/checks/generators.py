"""Which trap generators this process could use, and which one `--generator auto` takes."""

from __future__ import annotations

from collections.abc import Iterator

from appswitch.cli.checks import NOTE, OK, Facts, Finding
from appswitch.launch import outer_listener
from appswitch.linux import access


def generators(facts: Facts) -> Iterator[Finding]:
    taken = outer_listener.find()
    yield _seccomp(taken)
    yield _ptrace(taken)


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
