"""Calls by which one process sees into another: those that a seccomp profile refuses are told, and no others."""

import pytest

from appswitch.linux import features
from appswitch.linux.process import access
from support import filtered
from system.linux.children import in_child

CALLS = ["pidfd_open", "pidfd_getfd", "kcmp", "process_vm_readv", "process_vm_writev"]


def found(action: str, calls: list[str]) -> list[str]:
    filtered.install(action, calls)
    return access.refused()


@pytest.mark.parametrize("user", [False, True])
def test_each_refused_call_is_reported(user: bool) -> None:
    assert in_child(access.refused, drop=user) == []
    for name in CALLS[1:]:
        assert in_child(found, "errno", [name], drop=user) == [name]
    assert in_child(found, "errno", CALLS, drop=user) == CALLS


def test_nothing_is_reported_without_user_namespaces() -> None:
    def look() -> list[str]:
        features.leave_out(features.USER_NAMESPACES)
        return found("errno", CALLS)

    assert in_child(look, drop=True) == []


def test_a_profile_that_ends_processes_is_survived() -> None:
    assert in_child(found, "kill", ["kcmp"]) == ["kcmp"]
    assert in_child(found, "kill", ["unshare"], drop=True) == [], "there was nobody to look into"
