"""`access.refused` names exactly those calls for inspecting another process that a seccomp profile forbids."""

import pytest

from appswitch.linux import features
from appswitch.linux.process import access
from support import filtered
from system.linux.children import in_child

CALLS = ["pidfd_open", "pidfd_getfd", "kcmp", "process_vm_readv", "process_vm_writev"]


def refused_under_profile(action: str, calls: list[str]) -> list[str]:
    """Install a seccomp profile that answers these calls with `action`, and return what the probe then reports."""
    filtered.install(action, calls)
    return access.refused()


@pytest.mark.parametrize("is_ordinary_user", [False, True])
def test_each_refused_call_is_reported(is_ordinary_user: bool) -> None:
    assert in_child(access.refused, drop=is_ordinary_user) == []
    for name in CALLS[1:]:  # without pidfd_open, pidfd_getfd would fail too
        assert in_child(refused_under_profile, "errno", [name], drop=is_ordinary_user) == [name]
    assert in_child(refused_under_profile, "errno", CALLS, drop=is_ordinary_user) == CALLS


def test_nothing_is_reported_without_user_namespaces() -> None:
    def probe_without_user_namespaces() -> list[str]:
        features.leave_out(features.USER_NAMESPACES)
        return refused_under_profile("errno", CALLS)

    assert in_child(probe_without_user_namespaces, drop=True) == []


def test_the_caller_survives_a_profile_that_kills() -> None:
    assert in_child(refused_under_profile, "kill", ["kcmp"]) == ["kcmp"]
    assert in_child(refused_under_profile, "kill", ["unshare"], drop=True) == [], (
        "without unshare(), the probe has no process to inspect"
    )
